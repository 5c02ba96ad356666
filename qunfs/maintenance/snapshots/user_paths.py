"""Translate a path typed by a user, which may lead through a mount point, into a path from the file system's root."""

import pathlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from qunfs.cluster import Cluster
from qunfs.host import mount_daemons, mount_table, mounts
from qunfs.host.mount_table import Mount, Place
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.tree_diff import Path, follow, list_directory, parse_path, path_text
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.call import QueryUpdate
from qunfs.protocol.model.errors import LocalError


async def locate(
    cluster: Cluster,
    text: str,
    trees: Sequence[QueryUpdate],
    warn: Callable[[str], None],
    *,
    strict: bool = False,
    is_new: bool = False,
) -> Path:
    """Resolve a user's path, which is relative either to the file system's root or to a local mount.

    ``trees`` are the namespaces in which to look for it, newest first.  Scripts rely on paths from the root, so that
    interpretation wins if the path (with ``is_new``, its parent) exists in any tree.  With ``strict``, an ambiguous
    relative path raises LocalError.
    """
    literal = parse_path(text)
    strict = strict and not text.startswith("/")
    if not (routes := _routes(cluster, text)):
        if strict and (not literal or _may_be_in_mount()):
            raise LocalError(f"{text!r} is ambiguous here; give the path from the file system's root, beginning with /")
        return literal
    service = MetadataService(trees[0], cluster.n, secrets.randbits)
    for start, names in routes:
        if (above := await _path_of(service, start)) is not None:
            path = [*above, *names]
            break
    else:
        if strict:
            raise LocalError("the mounted directory is gone; give the path from the file system's root")
        return literal
    needed = literal[:-1] if is_new else literal
    if path == literal or max([len(await follow(tree, needed)) for tree in trees]) <= len(needed):
        return path
    if strict:
        raise LocalError(f"{text!r} is ambiguous here; give either {path_text(path)} or {path_text(literal)}")
    warn(f"warning: {text} is taken from the file system's root; for what the mount has there, give {path_text(path)}")
    return literal


async def _path_of(service: MetadataService, obj: int) -> Path | None:
    """Return the present path of a directory, or None if it has been removed."""
    path: Path = []
    while obj != ROOT:
        parent = (await service.find(SUPERUSER, obj, b"..")).object
        entries = await list_directory(service, parent) if parent else {}
        names = [name for name, child in entries.items() if child == obj]
        if not names:
            return None
        obj = parent
        path = [names[0], *path]
    return path


def mounted_directories(cluster: Cluster) -> Iterator[int]:
    """Yield the directories below the root that this machine has mounted, with ``-o subdir`` or as bind mounts."""
    for mount in _mounts_of(cluster):
        for inode, _ in Place(mount.point, mount, is_relative=False).routes():
            if inode != ROOT:
                yield inode


def _mounts_of(cluster: Cluster) -> Iterator[Mount]:
    """Yield this machine's mounts of the cluster's live file system."""
    for record in mounts.records(cluster):
        if record.device is None:
            continue
        daemon = mount_daemons.with_pid(record.pid)
        for mount in mount_table.read(record.device):
            # Of a process that cannot be asked, a read-only mount may be a snapshot's.
            is_snapshot = "ro" in mount.options if daemon is None else daemon.label.is_snapshot
            if not is_snapshot:
                yield mount


def _may_be_in_mount() -> bool:
    """Return whether the working directory may be inside a qunfs or NFS mount."""
    try:
        return mounts.mount_of(pathlib.Path.cwd())[1] in (*mount_table.OURS, "nfs", "nfs4")
    except OSError:  # The working directory was removed, which may be the reason for the restore.
        return True


def _routes(cluster: Cluster, text: str) -> list[tuple[int, Path]]:
    """Return the ways to split a local path into the id of a directory and the names below it, the best first.

    There are none unless the path is in a mount of this cluster.  Symbolic links in the mount are not followed: any
    user could redirect a restore with one.
    """
    with suppress(OSError, LocalError):  # The working directory may be the one that was removed.
        place = mount_table.place_of(pathlib.Path(text))
        if place.mount in list(_mounts_of(cluster)):
            return list(place.routes())
    return []
