"""Run a program apart from the machine's services.

``python -m qunfs.bench.workloads.nfs_server.namespaces DIR COMMAND...``

It gets a network with nothing but loopback, an empty /run, and no FUSE mount but that of DIR.  Whatever it starts ends
with it.  This needs root.
"""

import contextlib
import ctypes
import os
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NoReturn

from qunfs.bench.workloads.nfs_server import libc
from qunfs.host import mounts

_CLONE_NEWNS: Final = 0x20000
_CLONE_NEWNET: Final = 0x40000000
_MS_REC: Final = 0x4000
_MS_PRIVATE: Final = 0x40000
_MNT_DETACH: Final = 2


def socket_beside(pid: int) -> socket.socket:
    """A TCP socket in the network of another process."""
    with open("/proc/thread-self/ns/net", "rb") as ours, open(f"/proc/{pid}/ns/net", "rb") as theirs:
        libc.call("setns", theirs.fileno(), _CLONE_NEWNET)
        try:
            return socket.socket()
        finally:
            libc.call("setns", ours.fileno(), _CLONE_NEWNET)


def _run_apart(kept: Path, command: Sequence[str]) -> NoReturn:
    libc.call("unshare", _CLONE_NEWNS | _CLONE_NEWNET)
    libc.call("mount", None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_PRIVATE), None)
    for point in mounts.mounted_below(Path("/")):
        # Our copy of somebody's FUSE mount would keep its process alive after they have unmounted it.
        with contextlib.suppress(OSError):
            if (mounts.filesystem_at(point) or "").startswith("fuse") and not kept.is_relative_to(point):
                libc.call("umount2", bytes(point), _MNT_DETACH)
    libc.call("mount", b"none", b"/run", b"tmpfs", ctypes.c_ulong(0), None)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # With no address but 127.0.0.1, getaddrinfo(3) believes that there is no IPv4.
    subprocess.run(["ip", "address", "add", "127.0.0.2/8", "dev", "lo"], check=True)
    os.execvp("unshare", ["unshare", "--pid", "--kill-child", "--mount-proc", *command])  # noqa: S606


if __name__ == "__main__":
    _run_apart(Path(sys.argv[1]), sys.argv[2:])
