"""Start the three servers under comparison: ``qunfs nfs``, a qunfs FUSE mount, and nfs-ganesha.

Each has a context manager that runs it for the block, and raises LocalError if it cannot start.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base.own_code import daemon_environment, python_command
from qunfs.bench.harness.mounting import mounted_with, passed_through, passthrough_directories
from qunfs.bench.system import STOP_SECONDS_MAX, System
from qunfs.bench.workloads.nfs_server.over_nfs import Address
from qunfs.host.processes import POLL_SECONDS, send_signal, tail_of
from qunfs.protocol.model.errors import LocalError

START_SECONDS_MAX: Final = 120.0
CACHED_S: Final = 60
"""Kernel attribute and name cache timeout for FUSE mounts.  It matches ganesha's default attribute timeout."""

_PORTS: Final = (2049, 20048)
"""The NFS and MOUNT ports inside ganesha's network namespace."""
_GANESHA_CONFIGURATION: Final = """
NFS_CORE_PARAM {{
    Protocols = 3;
    Bind_addr = 127.0.0.1;
    NFS_Port = {ports[0]};
    MNT_Port = {ports[1]};
    Plugins_Dir = "{plugins}";
    Enable_NLM = false;
    Enable_RQUOTA = false;
}}
NFSv4 {{ Graceless = true; UseGetpwnam = true; RecoveryRoot = "/run/recovery"; }}
NFS_KRB5 {{ Active_krb5 = false; }}
EXPORT {{
    FSAL {{ Name = VFS; }}
    Export_Id = 1;
    Path = "{path}";
    Protocols = 3;
    Access_Type = RW;
    Squash = None;
    Disable_ACL = true;
}}
"""
_AFTER_RPCBIND: Final = """set -e
{ cat /etc/passwd; echo _rpc:x:65534:65534::/:; } >/run/passwd
mount --bind /run/passwd /etc/passwd
rpcbind
exec "$@"
"""
"""Shell script that starts rpcbind and then runs its arguments. ganesha exits if it cannot register with rpcbind.

The script adds the _rpc user inside the namespace, because it is missing if rpcbind was unpacked but not installed.
"""


class RunningServer(NamedTuple):
    """A running server: its NFS address (None for a mount), its export path or mount point, and its pids."""

    address: Address | None
    top: str
    pids: Sequence[int]


@contextlib.contextmanager
def nfs(system: System) -> Iterator[RunningServer]:
    """Run ``qunfs nfs`` with its default settings during the block."""
    arguments = ["qunfs.cli.main", "nfs", str(system.cluster.directory), "--listen", "127.0.0.1:0"]
    log = system.scratch / "nfs.log"
    child = _start(arguments, log)
    try:
        port = int(_await_line("qunfs nfs", child, log, r"serving nfs://\S+:(\d+) ")[1])
        yield RunningServer(Address(port, port), "/", [child.pid])
    finally:
        child.terminate()
        _reap(child)


@contextlib.contextmanager
def fuse(system: System) -> Iterator[RunningServer]:
    """Run ``qunfs mount`` during the block.  The kernel caches names, just as the NFS client caches handles."""
    with mounted_with(system, f"attr_timeout={CACHED_S},entry_timeout={CACHED_S}") as pids:
        yield RunningServer(None, str(system.mountpoint), pids)


@contextlib.contextmanager
def ganesha(system: System) -> Iterator[RunningServer]:
    """Run nfs-ganesha on a FUSE passthrough during the block, in its own :mod:`namespaces`."""
    below, top = passthrough_directories(system.scratch.resolve())
    configuration = system.scratch / "ganesha.conf"
    log = system.scratch / "ganesha.log"
    configuration.write_text(_GANESHA_CONFIGURATION.format(ports=_PORTS, path=top, plugins=_plugins()))
    command = ["ganesha.nfsd", "-F", "-f", str(configuration), "-L", "STDERR", "-p", "/run/ganesha.pid"]
    with passed_through(below, top, CACHED_S, "qunfs.bench.workloads.nfs_server.exported") as passthrough:
        child = _start(
            ["qunfs.bench.workloads.nfs_server.namespaces", str(top), "sh", "-c", _AFTER_RPCBIND, "sh", *command], log
        )
        try:
            _await_line("nfs-ganesha", child, log, "NFS SERVER INITIALIZED")
            yield RunningServer(Address(*_PORTS, child.pid), str(top), [passthrough, *_children_of(child)])
        finally:
            if child.poll() is None:
                for pid in _children_of(child) or [child.pid]:  # Use SIGKILL, because a clean shutdown takes seconds.
                    send_signal(pid, signal.SIGKILL)
            _reap(child)


def beneath_ganesha(system: System) -> Path:
    """Return the backing directory that holds the files written through ganesha."""
    return passthrough_directories(system.scratch)[0]


def why_not_ganesha() -> str | None:
    """Return advice on what is missing to run ganesha on this machine, or None if it can run."""
    if os.geteuid() or not _plugins() or not all(map(shutil.which, ("rpcbind", "ip", "unshare"))):
        return "install the packages nfs-ganesha nfs-ganesha-vfs rpcbind iproute2, and run this as root"
    if subprocess.run(["unshare", "--net", "--pid", "--fork", "true"], capture_output=True, check=False).returncode:
        return "it needs namespaces of its own; give this container CAP_SYS_ADMIN"
    return None


def _plugins() -> Path | None:
    """Return the directory of ganesha's VFS plugin, or None if it is not installed."""
    if program := shutil.which("ganesha.nfsd"):
        for place in ("lib*", "lib/*"):
            for module in Path(program).resolve().parent.parent.glob(f"{place}/ganesha/libfsalvfs.so"):
                return module.parent
    return None


def _start(arguments: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    command = python_command(*arguments)
    with log.open("wb") as output:
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            cwd="/",
            env=daemon_environment(),
        )


def _await_line(name: str, child: subprocess.Popen[bytes], log: Path, pattern: str) -> re.Match[str]:
    end = time.monotonic() + START_SECONDS_MAX
    while not (found := re.search(pattern, log.read_text(errors="replace"))):
        if child.poll() is not None or time.monotonic() > end:
            raise LocalError(f"{name} has not started: {tail_of(log)}")
        time.sleep(POLL_SECONDS)
    return found


def _children_of(child: subprocess.Popen[bytes]) -> list[int]:
    return [int(pid) for pid in Path(f"/proc/{child.pid}/task/{child.pid}/children").read_text().split()]


def _reap(child: subprocess.Popen[bytes]) -> None:
    try:
        child.wait(STOP_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        child.kill()
        child.wait()
