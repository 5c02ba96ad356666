"""This module finds the mount that a path lies in.

It sends that mount no request, which might wait or repair something.
"""

import contextlib
import os
from pathlib import Path

from qunfs import cluster
from qunfs.base.paths import absolute
from qunfs.cluster import Cluster
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError


def mount_of(path: Path, remedy: str) -> tuple[Path, Path]:
    """Return the mount point, and the path from there.  Raises LocalError."""
    left, here, links = list(absolute(path).parts), Path("/"), 0
    while left and links < processes.LINKS_MAX:
        here = Path(os.path.normpath(here / left.pop(0)))
        if mounts.filesystem_at(here) in mounts.OURS:
            left = list(Path(os.path.normpath(Path(*left))).parts)
            if left[:1] != [".."]:
                return here, Path("/", *left)
        elif os.path.islink(here):
            left, here, links = [*here.readlink().parts, *left], here.parent, links + 1
    raise LocalError(f"{path}: not in a mount of qunfs; {remedy}")


def cluster_of(mountpoint: Path) -> tuple[Cluster, str]:
    """Return the cluster that a mount's command line names, and the mount's client.  Raises LocalError."""
    for pid in mounts.daemons_of(mountpoint):
        for word in processes.arguments_of(pid):
            with contextlib.suppress(OSError):
                directory = processes.followed(Path(f"/proc/{pid}/cwd").readlink() / word)
                if directory.is_relative_to(mountpoint) or not (directory / cluster.FILE_NAME).is_file():
                    continue
                loaded = cluster.load(directory)
                for record in mounts.records(loaded):
                    if record.pid == pid:
                        return loaded, record.client
    raise LocalError(f"{mountpoint}: its process is gone or another user's; name the cluster: qunfs inspect DIR /PATH")


def trace_address(mountpoint: Path, pid: int) -> str:
    """Return the address at which a mount takes tracers.

    It is an abstract Unix socket, which leaves no file behind.
    """
    return f"\0qunfs-trace-{pid}-{mounts.device_at(mountpoint)}"
