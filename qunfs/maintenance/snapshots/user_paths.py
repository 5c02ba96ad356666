"""Translate a path typed by a user, which may lead through a mount point, into a path from the file system's root.

If the file system is mounted at /mnt, the text ``/mnt/a`` has two readings.  The *literal* reading starts at the file
system's root, and gives ``/mnt/a``.  The reading *through the mount* treats the text as a path on this machine, and
gives ``/a``.  The commands that compare or restore snapshots, and those for locks, accept both.

``Path`` is not ``pathlib.Path`` here, but a list of names below the root (see :mod:`tree_diff`).  The root is ``[]``.
"""

import pathlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from qunfs.cluster import Cluster
from qunfs.host import mount_daemons, mount_table, mounts
from qunfs.host.mount_table import Mount, Place
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.tree_diff import Path, follow, list_directory, parse_path, path_text
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import ROOT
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
    """Return the path from the file system's root that the user means by ``text``.

    ``trees`` are the directory trees in which to look for the path, newest first.  Each is given as the client that
    answers queries about it: a client of the replicas for the live tree, or a ``SnapshotReader`` for a snapshot.

    Scripts rely on the literal reading, so it wins if it exists in any tree.  With ``is_new``, the path is yet to be
    created, so only its parent has to exist.  With ``strict``, an ambiguous relative path raises LocalError.
    """
    literal = parse_path(text)
    strict = strict and not text.startswith("/")
    if not (routes := _routes(cluster, text)):
        # An empty ``literal`` comes from a text such as ".", which would select the whole file system.
        if strict and (not literal or _may_be_in_mount()):
            raise LocalError(f"{text!r} is ambiguous here; give the path from the file system's root, beginning with /")
        return literal
    service = MetadataService(trees[0], cluster.n, secrets.randbits)
    # Use the first route whose starting directory still exists.
    for start, names in routes:
        if (above := await _path_of(service, start)) is not None:
            path = [*above, *names]
            break
    else:
        if strict:
            raise LocalError("the mounted directory is gone; give the path from the file system's root")
        return literal
    needed = literal[:-1] if is_new else literal
    # ``follow`` returns the root's id, and one more id for each name that exists.  So a result that is no longer than
    # ``needed`` means that the tree lacks the literal path.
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
            # The mount's process has a label that says whether it serves a snapshot.  If that process is gone or hidden
            # from this user, skip any read-only mount, because all mounts of snapshots are read-only.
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
    """Return the *routes* to a local path: pairs of a directory's id and the names from there to the path.

    A route starts at the working directory, if the path is relative and below it, or at the mounted directory.  The
    route from the working directory comes first, and is better: it relies on fewer of the kernel's names for
    directories, which are outdated if another client has renamed one.

    There are no routes unless the path is in a mount of this cluster.  Symbolic links in the mount are not followed,
    because any user could redirect a restore with one.
    """
    with suppress(OSError, LocalError):  # The working directory may be the one that was removed.
        place = mount_table.place_of(pathlib.Path(text))
        if place.mount in list(_mounts_of(cluster)):
            return list(place.routes())
    return []
