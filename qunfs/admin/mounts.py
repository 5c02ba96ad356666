"""Find this machine's mounts and their contents folders (local data directories), and report unsent updates.

Nothing here sends a request to a mount, which might block.  ``umount`` and ``serve`` load this module at start-up, so
functions import :mod:`qunfs.cluster` and :mod:`qunfs.client.vfs` only when they need them.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote_to_bytes

from qunfs.base.formatting import counted
from qunfs.base.open_files import open_files
from qunfs.base.paths import absolute
from qunfs.host import mounts, processes
from qunfs.host.processes import followed
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster


_SOURCE: Final = "qunfs:"


def mount_of(path: Path, remedy: str) -> tuple[Path, Path]:
    """Split a path into its mount point and the path within the mount.  Raises LocalError."""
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


def cluster_of(mountpoint: Path) -> tuple["Cluster", str]:
    """Return the cluster that a mount's command line names, and the mount's client.  Raises LocalError."""
    from qunfs.cluster import FILE_NAME, load

    for pid in mounts.daemons_of(mountpoint):
        for word in processes.arguments_of(pid):
            with suppress(OSError):
                directory = followed(Path(f"/proc/{pid}/cwd").readlink() / word)
                if directory.is_relative_to(mountpoint) or not (directory / FILE_NAME).is_file():
                    continue
                cluster = load(directory)
                for record in mounts.records(cluster):
                    if record.pid == pid:
                        return cluster, record.client
    raise LocalError(f"{mountpoint}: its process is gone or another user's; name the cluster: qunfs inspect DIR /PATH")


def trace_address(mountpoint: Path, pid: int) -> str:
    """Return the abstract Unix socket on which a mount accepts ``qunfs trace``."""
    return f"\0qunfs-trace-{pid}-{mounts.device_at(mountpoint)}"


def benchmark_address(mountpoint: Path, pid: int) -> str:
    """Return the abstract Unix socket on which a mount accepts the runs of ``qunfs bench``."""
    return f"{trace_address(mountpoint, pid)}-bench"


def source_naming(contents: Path) -> str:
    """Encode a mount's local data directory as its source name, which stays in the mount table if it is killed."""
    return _SOURCE + quote(os.fsencode(contents))


def folder_named_at(mountpoint: Path) -> Path | None:
    """Return a mount's local data directory, or None.  Its source in the mount table names that or the cluster's."""
    mountpoint = followed(mountpoint)
    source = mounts.source_at(mountpoint) or ""
    if source.startswith((_SOURCE, "/")):  # The folder may have been moved, but a running mount has its lock open.
        for pid in mounts.daemons_of(mountpoint):
            for _, target in open_files(pid):
                if target.endswith("/store"):
                    return Path(target).parent
    if source.startswith(_SOURCE):
        return Path(os.fsdecode(unquote_to_bytes(source.removeprefix(_SOURCE))))
    if not os.path.isabs(source):
        return None
    from qunfs.cluster import load

    try:
        running, killed = mounts.running_and_abandoned(load(Path(source)))
    except LocalError:  # A broken cluster file must not prevent unmounting.
        return None
    return next((Path(record.contents) for record in running + killed if record.mountpoint == str(mountpoint)), None)


def left_in(folder: Path) -> str | None:
    """Return a warning if the local data directory of an ended mount holds updates that were never sent."""
    from qunfs.client.vfs.journal import NAME, JournalFile

    if not os.path.isfile(folder / NAME):
        return None
    try:
        count = len(JournalFile(folder).backlog().entries)
    except LocalError as error:
        return str(error)
    if not count:
        return None
    return f"{folder} holds {counted(count, 'unsent update')}: mount with it again"


def unmount_warning(folder: Path) -> str | None:
    """Return a warning if the mount that has just ended left updates unsent, or if the replicas refused some.

    Unsent updates are made to survive a reboot first.
    """
    from qunfs.client.vfs.journal import seal_abandoned
    from qunfs.client.vfs.write_errors import take_refused

    left = left_in(folder)
    if left is not None:
        try:
            seal_abandoned(folder)
        except LocalError:
            pass  # The warning is about this error.
        except OSError as error:
            left += f" before this machine restarts, because it cannot be synced ({error.strerror})"
    if count := take_refused(folder):
        refused = f"{counted(count, 'acknowledged update')} failed or got another name: see the mount's log"
        return refused if left is None else f"{refused}; {left}"
    return left


def unsent_updates(
    cluster: "Cluster", running: Sequence[mounts.MountRecord], killed: Sequence[mounts.MountRecord]
) -> Iterator[str]:
    """Yield a warning for each contents folder (a mount's data directory) with unsent updates and no running mount."""
    folders = {followed(cluster.contents_directory(client.name)) for client in cluster.clients}
    folders |= {followed(Path(record.contents)) for record in killed}
    folders -= {followed(Path(record.contents)) for record in running}
    yield from filter(None, map(left_in, sorted(folders)))


def hand_over(folder: Path, cluster: "Cluster") -> Path:
    """Assign a mount's data directory (contents folder) to a cluster, and return its real path.  Raises LocalError."""
    from qunfs.client.vfs import store_ownership
    from qunfs.client.vfs.content_store import ContentStore, FolderInUse

    is_link, folder = folder.is_symlink(), followed(folder)
    if is_link:  # cp -a copies only the link to a folder on another disk.
        raise LocalError(f"that is a link to {folder}, not a copy: make one (cp -aL), or name that folder itself")
    if not (folder / "store").is_file():
        raise LocalError(f"{folder} is not a contents folder: name one, such as OLD/clients/NAME/contents")
    try:
        with closing(ContentStore(folder)):
            if not store_ownership.is_own(cluster, folder):
                store_ownership.require_no_ties(folder)
            store_ownership.assign(cluster, folder)
    except FolderInUse as error:
        raise LocalError(f"contents folder {folder} is in use: first end its mount or NFS server") from error
    return folder
