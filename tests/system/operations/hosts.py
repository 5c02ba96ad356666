"""Hosts that boot a real systemd, on the private network of a site.

They share this machine's kernel and keep their files in memory, so a reboot is not a power cut.
Each has this checkout installed in /opt/qunfs/new, and /opt/qunfs/current/bin on its PATH.
"""

import compileall
import os
import re
import runpy
import shlex
import shutil
import stat
import sys
import sysconfig
import tempfile
import tomllib
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from qunfs import native
from tests.support.private_network import HOST_PROGRAMS, PrivateNetwork, private_site
from tests.support.programs import eventually
from tests.support.sources import LINKED, python_files

_PACKAGES = f"lib/python{sysconfig.get_python_version()}/site-packages"
_BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
_MAKE_DISKS = (
    "mkdir a b; mkfs.ext4 -qN999 -Jsize=4 ../image 4g; mount -o loop ../image a; mount -t tmpfs -o mode=755 b b"
)


class Hosts:
    def __init__(self, site: PrivateNetwork, cgroup: Path, folder: Path) -> None:
        self._site = site
        self._cgroup = cgroup
        self._folder = folder
        self.attempt = site.attempt
        self._binds = {"/opt/libraries": sysconfig.get_path("purelib"), "/opt/tests": HOST_PROGRAMS}
        if sys.base_prefix != "/usr":
            self._binds[sys.base_prefix] = sys.base_prefix
        self.install("new", native.ROOT)

    def install(self, name: str, source: Path) -> None:
        """Give the hosts that boot later a virtual environment /opt/qunfs/NAME with the package in ``source``."""
        outside = self._folder / name
        inside = f"/opt/qunfs/{name}"
        venv.create(outside, symlinks=True)
        (outside / _PACKAGES / "libraries.pth").write_text("/opt/libraries\n")
        for script, entry in tomllib.loads((native.ROOT / "pyproject.toml").read_text())["project"]["scripts"].items():
            (outside / "bin" / script).write_text(
                f"#!{inside}/bin/python\nfrom {entry.replace(':', ' import ')}\nmain()\n"
            )
            (outside / "bin" / script).chmod(0o755)
        for path in python_files(source):
            compileall.compile_file(path, quiet=1)  # the hosts cannot write there
        binding = source / "qunfs/fuse_client/binding"
        runpy.run_path(str(binding / "hooks_library.py"))["build"](binding)
        self._binds[inside] = outside
        for part in ("qunfs", *LINKED, "build/native"):
            if (source / part).exists():
                (outside / _PACKAGES / part).mkdir(parents=True)
                self._binds[f"{inside}/{_PACKAGES}/{part}"] = (source / part).resolve()

    def boot(self, addresses: dict[str, str], release: str = "new", with_disks: bool = False) -> None:
        """Boot hosts.  ``with_disks`` gives each two that outlast reboots, in /var/disks/a and b."""
        binds = [f"--bind-ro={source}:{target}" for target, source in self._binds.items()]
        for host, address in addresses.items():
            self._site.add(host, address)
            disks = f"/run/machines/{host}/disks"
            self._site.run(host, f"mkdir {disks}; cd {disks}; {_MAKE_DISKS if with_disks else ''}")
            command = shlex.join(["boot", host, str(self._cgroup), f"--bind={disks}:/var/disks", *binds])
            console = self._console(host)
            background = f"({command} || true; echo THE HOST HAS ENDED) >{shlex.quote(str(console))} 2>&1 &"
            console.touch()
            self._site.run(host, f"mkdir -p /run/shells; {background}")
        for host in addresses:
            self._await_boot(host, Path(_BOOT_ID.split()[1]).read_text())
            self.use(host, release)

    def use(self, host: str, release: str) -> None:
        """Put a release on the host's PATH."""
        self.run(host, f"ln -sfn {release} /opt/qunfs/current")

    def reboot(self, *hosts: str) -> None:
        """Reboot hosts together, and check that each shut down in order."""
        before = {host: self.run(host, _BOOT_ID) for host in hosts}
        for host in hosts:
            self.attempt(host, "systemctl reboot")  # its session may end first
        for host in hosts:
            self._await_boot(host, before[host])
            journal = self.run(host, "journalctl -b -1 -o cat _PID=1; journalctl -b -o cat _PID=1")
            faults = re.findall(".*(?:ordering cycle|Found dependency|timed out).*", journal)
            assert not faults, "\n".join(faults)

    def run(self, host: str, script: str) -> str:
        done = self.attempt(host, script)
        assert done.returncode == 0, f"{host}# {script}\n{done.stdout}\n{self.journal(host)}"
        return done.stdout

    def journal(self, host: str) -> str:
        return self.attempt(host, "journalctl -n 60 -u 'qunfs*' -u 'mnt-*' -u workload").stdout

    def servers(self, host: str) -> list[str]:
        """Return the server units that are not inactive, with their state unless they run."""
        rows = map(str.split, self.run(host, "systemctl list-units --plain --no-legend 'qunfs*server@*'").splitlines())
        return [row[0].removesuffix(".service") + ("" if row[3] == "running" else f" {row[3]}") for row in rows]

    def await_check(self, host: str, directory: str, code: int) -> None:
        """Wait until ``status --check`` has this exit code."""
        eventually(
            lambda: self.attempt(host, f"qunfs status {directory} --check"), lambda done: done.returncode == code
        )

    def _console(self, host: str) -> Path:
        return self._folder / f"{host}.console"

    def _await_boot(self, host: str, earlier_id: str) -> None:
        def has_booted() -> bool:
            console = self._console(host).read_text(errors="replace")
            assert "THE HOST HAS ENDED" not in console, console
            done = self.attempt(host, _BOOT_ID)
            return done.returncode == 0 and done.stdout != earlier_id

        eventually(has_booted)
        self.attempt(host, "systemctl is-system-running --wait")


@contextmanager
def systemd_hosts(folder: Path) -> Iterator[Hosts]:
    """Provide a site for hosts, whose consoles are written to ``folder``."""
    if not (shutil.which("systemd-nspawn") and list(Path("/lib").glob("*/security/pam_systemd.so"))):
        pytest.skip("needs systemd-nspawn and pam_systemd: run scripts/setup --for-tests")
    if not (Path("/dev/fuse").exists() and Path("/lib").is_symlink()):
        pytest.skip("needs /dev/fuse and a merged /usr")
    if not all(Path(module.__file__).stat().st_mode & stat.S_IROTH for module in (native, pytest)):
        pytest.skip("needs a checkout that all users can read")
    with _child_cgroup() as cgroup, private_site() as site:
        yield Hosts(site, cgroup, folder)


@contextmanager
def _child_cgroup() -> Iterator[Path]:
    """Provide a control group below ours, so that no host's systemd sees any other."""
    top = re.search(r" (\S+) cgroup2 ", Path("/proc/self/mounts").read_text())
    own = re.search(r"^0::(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    if not (top and own and os.access(top[1] + own[1], os.W_OK)):
        pytest.skip("needs root and a writable cgroup2 file system")
    group = Path(tempfile.mkdtemp(prefix="qunfs-test-", dir=top[1] + own[1]))
    try:
        yield group
    finally:
        eventually(lambda: "populated 0" in (group / "cgroup.events").read_text())
        for path, _, _ in os.walk(group, topdown=False):
            os.rmdir(path)
