"""Run a command in new Linux namespaces, isolated from the machine's services.

``python -m qunfs.bench.workloads.nfs_server.namespaces DIR COMMAND...``

The command gets a loopback-only network, an empty /run, and no FUSE mounts except the one at DIR.  All its child
processes end with it.  This needs root.
"""

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NoReturn

from qunfs.base import libc
from qunfs.host import mounts

_MS_REC: Final = 0x4000
_MS_PRIVATE: Final = 0x40000
_MNT_DETACH: Final = 2


def socket_beside(pid: int) -> socket.socket:
    """Return a TCP socket created in the network namespace of process ``pid``."""
    with open("/proc/thread-self/ns/net", "rb") as ours, open(f"/proc/{pid}/ns/net", "rb") as theirs:
        os.setns(theirs.fileno(), os.CLONE_NEWNET)
        try:
            return socket.socket()
        finally:
            os.setns(ours.fileno(), os.CLONE_NEWNET)


def _run_isolated(kept: Path, command: Sequence[str]) -> NoReturn:
    os.unshare(os.CLONE_NEWNS | os.CLONE_NEWNET)
    libc.mount(None, b"/", None, _MS_REC | _MS_PRIVATE)
    for point in mounts.mounted_below(Path("/")):
        # Detach unrelated FUSE mounts.  This namespace's copy would keep their daemons alive after an unmount.
        with contextlib.suppress(OSError):
            if (mounts.filesystem_at(point) or "").startswith("fuse") and not kept.is_relative_to(point):
                libc.call("umount2", bytes(point), _MNT_DETACH)
    libc.mount(b"none", b"/run", b"tmpfs", 0)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # Add a second address, because getaddrinfo(3) assumes that IPv4 is unavailable if only 127.0.0.1 exists.
    subprocess.run(["ip", "address", "add", "127.0.0.2/8", "dev", "lo"], check=True)
    os.execvp("unshare", ["unshare", "--pid", "--kill-child", "--mount-proc", *command])  # noqa: S606


if __name__ == "__main__":
    _run_isolated(Path(sys.argv[1]), sys.argv[2:])
