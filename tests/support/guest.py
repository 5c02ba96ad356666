"""Debian's kernel in QEMU: a real NFS client, or FUSE on another kernel than this machine's.

The guest has its own address on a tap device, whose other end is ``HOST``.  The device is in a private network
namespace, so the guest reaches only what a test has put there.  The processor is emulated, which works everywhere.
"""

import base64
import ctypes
import os
import platform
import socket
import stat
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.support.guest_image import DEFAULT_KERNEL, FETCHED, Image, find
from tests.support.tiers import CURRENT, QUICK

HOST: Final = "10.0.2.2"
ADDRESS: Final = "10.0.2.15"
"""The guest's own."""
TIMEOUT_S: Final = 300.0
MAKE_TAP: Final = f"ip link set lo up; ip tuntap add tap0 mode tap; ip addr add {HOST}/24 dev tap0; ip link set tap0 up"
"""This script prepares a private network namespace for one guest at a time."""

_QEMU: Final = "qemu-system-x86_64"
_ALWAYS: Final = ("busybox", "dash")
_OWN_NETWORK: Final = ("unshare", "--net", "sh", "-ec", f'{MAKE_TAP}; exec "$@"', "sh")
_TAP: Final = "tap,id=net,ifname=tap0,script=no,downscript=no"
_ISOLATED: Final = "user,id=net,restrict=on"
_KERNEL_OPTIONS: Final = (
    "console=ttyS0 quiet panic=-1",
    "mitigations=off cryptomgr.notests init_on_alloc=0",  # for speed
    "norandmaps",  # QEMU translates a program anew for each address that it is loaded at
    "no_timer_check",  # which a busy machine fails
)


class Ended(NamedTuple):
    status: int
    output: str
    """Standard output and standard error."""


class Guest:
    """Runs scripts one after the other: as root, in /, with ``sh -e``.  What they start with ``&`` lives on."""

    def __init__(self, qemu: subprocess.Popen, line: socket.socket, console: Path) -> None:
        self._qemu = qemu
        self._line = line
        self._console = console
        self.prefix = ["nsenter", f"--target={qemu.pid}", "--net"]
        """A command that runs another outside the guest, where ``HOST`` is."""
        assert self._answer("booting", TIMEOUT_S) == b"ready"

    def attempt(self, script: str, timeout_s: float = TIMEOUT_S) -> Ended:
        assert self._qemu.poll() is None, "the guest has ended: an earlier failure says why"
        self._line.sendall(base64.b64encode(script.encode()) + b"\n")
        status, _, output = self._answer(script, timeout_s).partition(b" ")
        return Ended(int(status), base64.b64decode(output).decode(errors="replace"))

    def run(self, script: str, timeout_s: float = TIMEOUT_S) -> str:
        """The output of a script that must succeed."""
        status, output = self.attempt(script, timeout_s)
        assert status == 0, f"{script}\nended with {status}:\n{output}"
        return output

    def mount(self, port: int, at: str = "/mnt", export: str = "/", options: str = "nolock") -> None:
        """Mount what listens on a port of ``HOST``."""
        reach = f"vers=3,tcp,addr={HOST},port={port},mountport={port},mountproto=tcp"
        self.run(f"mkdir -p {at}; busybox mount -i -t nfs -o {reach},{options} {HOST}:{export} {at}")

    def listen(self) -> socket.socket:
        """A socket that listens on a free port of ``HOST``."""

        def in_its_network() -> socket.socket:
            with open(f"/proc/{self._qemu.pid}/ns/net") as network:
                entered = ctypes.CDLL(None, use_errno=True).setns(network.fileno(), 0)
                assert entered == 0, os.strerror(ctypes.get_errno())
            return socket.create_server((HOST, 0))

        with ThreadPoolExecutor(1) as thread:  # only that thread changes its network
            return thread.submit(in_its_network).result()

    def kill(self) -> None:
        """Pull the plug."""
        self._qemu.kill()
        self._qemu.wait()

    def _answer(self, awaited: str, timeout_s: float) -> bytes:
        self._line.settimeout(timeout_s)
        try:
            with self._line.makefile("rb") as lines:
                answer = lines.readline()
        except OSError:
            answer = b""
        if not answer.endswith(b"\n"):
            self.kill()
            console = self._console.read_text(errors="replace")[-4000:]
            pytest.fail(f"the guest has ended, or was silent for {timeout_s} s, at: {awaited}\n{console}")
        return answer[:-1]


def require(*programs: str | Path, kernel: str = DEFAULT_KERNEL) -> None:
    """Skip the test unless a guest with these programs can run here."""
    assert os.environ[CURRENT] != QUICK.name, "the quick tier needs no QEMU: mark this test as full or long"
    if platform.machine() != "x86_64":
        pytest.skip("the guest runs this machine's programs, which are not for x86-64")
    needs = (_QEMU, FETCHED / DEFAULT_KERNEL, "ip", *_ALWAYS, *programs)
    if missing := [str(needed) for needed in needs if find(needed) is None]:
        pytest.skip(f"the guest needs {', '.join(missing)}: run scripts/setup --for-tests")
    if not (FETCHED / kernel).exists():
        pytest.skip(f"apt offered no kernel {kernel!r} when scripts/fetch-guest filled build/guest")
    tried = subprocess.run([*_OWN_NETWORK, "true"], capture_output=True, text=True, check=False)
    if tried.returncode != 0:
        pytest.skip(f"the guest's network needs root and /dev/net/tun: {tried.stderr.strip()}")


@contextmanager
def booted(
    programs: Sequence[str | Path] = (),
    *,
    files: Mapping[str, str | bytes] | None = None,
    prefix: Sequence[str] = _OWN_NETWORK,
    name: str = "guest",
    kernel: str = DEFAULT_KERNEL,
) -> Iterator[Guest]:
    """A guest with busybox, ``programs`` (names, or absolute paths of files and folders) and ``files`` (contents).

    ``prefix`` is a command that becomes QEMU in a network namespace where ``MAKE_TAP`` has run.  With an empty prefix
    the guest reaches nothing, since this machine's own network must stay untouched.
    """
    require(*programs, kernel=kernel)
    ours, its = socket.socketpair()
    with ours, its, tempfile.TemporaryDirectory(prefix="qunfs-guest-") as folder:
        archive = Path(folder, "initramfs")
        console = Path(folder, "console")
        _image(programs, files or {}, name, kernel).write(archive)
        network = _TAP if prefix else _ISOLATED
        command = [*prefix, "setpriv", "--pdeathsig", "KILL", *_qemu_command(kernel, archive, its, network)]
        with console.open("wb") as log:
            qemu = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[its.fileno()])
        its.close()
        try:
            yield Guest(qemu, ours, console)
        finally:
            qemu.kill()
            qemu.wait()


def _image(programs: Sequence[str | Path], files: Mapping[str, str | bytes], name: str, kernel: str) -> Image:
    image = Image()
    image.bring([*_ALWAYS, *programs])
    image.put("/bin/sh", b"dash", stat.S_IFLNK | 0o777)  # busybox's shell prefers its own commands to those brought
    standard = {
        "/init": Path(__file__).with_name("guest_init.sh").read_bytes(),
        "/etc/hostname": name,
        "/etc/hosts": f"127.0.0.1 localhost\n{ADDRESS} {name}\n",
        "/etc/passwd": "root:x:0:0::/root:/bin/sh\n",
        "/etc/group": "root:x:0:\n",
        **{f"/modules/{module.name}": module.read_bytes() for module in (FETCHED / kernel / "modules").iterdir()},
    }
    for path, contents in {**standard, **files}.items():
        image.put(path, os.fsencode(contents))
    return image


def _qemu_command(kernel: str, archive: Path, line: socket.socket, network: str) -> list[str]:
    return [
        *(_QEMU, "-nodefaults", "-no-reboot", "-display", "none"),
        *("-accel", "tcg", "-cpu", "qemu64,+rdrand", "-m", "1280"),
        *("-kernel", str(FETCHED / kernel / "vmlinuz"), "-initrd", str(archive), "-append", " ".join(_KERNEL_OPTIONS)),
        *("-netdev", network, "-device", "virtio-net-pci,netdev=net,romfile="),
        *("-serial", "stdio", "-chardev", f"socket,id=scripts,fd={line.fileno()}", "-serial", "chardev:scripts"),
    ]
