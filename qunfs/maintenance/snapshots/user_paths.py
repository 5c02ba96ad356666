"""Translate a path typed by a user, which may lead through a mount point, into a path from the file system's root."""

import os
import pathlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from qunfs.cluster import Cluster
from qunfs.host import mounts, processes
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.tree_diff import Path, follow, list_directory, parse_path, path_text
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import QueryUpdate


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
    literal, strict = parse_path(text), strict and not text.startswith("/")
    if (mounted := _in_mount(cluster, text)) is None:
        if strict and (not literal or _may_be_in_mount()):
            raise LocalError(f"{text!r} is ambiguous here; give the path from the file system's root, beginning with /")
        return literal
    service, (obj, path) = MetadataService(trees[0], cluster.n, secrets.randbits), mounted
    # The directory that was mounted with -o subdir may have been renamed since, so find its current path.
    while obj != ROOT:
        parent = (await service.find(SUPERUSER, obj, b"..")).object
        names = [name for name, one in (await list_directory(service, parent)).items() if one == obj] if parent else []
        if not names:
            if strict:
                raise LocalError("the mounted directory is gone; give the path from the file system's root")
            return literal
        obj, path = parent, [names[0], *path]
    needed = literal[:-1] if is_new else literal
    if path == literal or max([len(await follow(tree, needed)) for tree in trees]) <= len(needed):
        return path
    if strict:
        raise LocalError(f"{text!r} is ambiguous here; give either {path_text(path)} or {path_text(literal)}")
    warn(f"warning: {text} is taken from the file system's root; for what the mount has there, give {path_text(path)}")
    return literal


def mounted_directories(cluster: Cluster) -> Iterator[int]:
    """Yield the directories that this machine has mounted with ``-o subdir``."""
    for record in mounts.records(cluster):
        if any("subdir=" in word for word in processes.arguments_of(record.pid)):
            with suppress(OSError):
                yield os.stat(record.mountpoint).st_ino


def _may_be_in_mount() -> bool:
    """Return whether the working directory may be inside a qunfs or NFS mount."""
    try:
        return mounts.mount_of(pathlib.Path.cwd())[1] in (*mounts.OURS, "nfs", "nfs4")
    except OSError:  # The working directory was removed, which may be the reason for the restore.
        return True


def _in_mount(cluster: Cluster, text: str) -> tuple[int, Path] | None:
    """Split a local path into the id of the mounted directory and the names below it.

    Return None unless the path is inside a writable mount of this cluster.
    """
    path = pathlib.Path("/")
    with suppress(OSError):  # The mounted directory may be the one that was removed.
        for name in pathlib.Path(text).absolute().parts[1:]:
            # Symlinks inside the mount are not followed: any user could redirect a restore with one.
            path = path / name if mounts.mount_of(path)[1] in mounts.OURS else processes.followed(path / name)
        point, kind = mounts.mount_of(path)
        ours = (mounts.device_at(pathlib.Path(record.mountpoint)) for record in mounts.records(cluster))
        if kind in mounts.OURS and mounts.device_at(point) in ours and not os.statvfs(point).f_flag & os.ST_RDONLY:
            return point.stat().st_ino, parse_path(str(path.relative_to(point)))
    return None
