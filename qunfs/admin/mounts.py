"""Find this machine's mounts and their contents folders (local data directories), and report unsent updates.

Nothing here sends a request to a mount, which might block.  ``umount`` and ``serve`` load this module at start-up, so
functions import :mod:`qunfs.cluster` and :mod:`qunfs.client.vfs` only when they need them.
"""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote_to_bytes

from qunfs.base import lookups
from qunfs.base.formatting import counted
from qunfs.base.paths import pinned
from qunfs.host import mount_daemons, mount_table, mounts
from qunfs.host.mount_daemons import Daemon
from qunfs.host.mount_table import Mount, Place
from qunfs.host.processes import followed
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster


_SOURCE: Final = "qunfs:"
_POLL_SECONDS: Final = 0.1


def mount_of(path: Path, remedy: str) -> tuple[Mount, Place]:
    """Return the mount of qunfs into which a path leads, and the place in it.  Raises LocalError."""
    place = mount_table.place_of(path)
    if place.mount is None or not place.mount.is_ours:
        raise LocalError(f"{path}: not in a mount of qunfs; {remedy}")
    return place.mount, place


def cluster_of(daemon: Daemon | None) -> tuple[Cluster, mounts.MountRecord | None] | None:
    """Return the cluster of a mount's process, and the mount's status record, which a full disk can make None.

    Return None if the process or the cluster's directory is gone.  Raises LocalError if the cluster cannot be loaded.
    """
    from qunfs.cluster import FILE_NAME, load

    if daemon is None:
        return None
    for directory in daemon.directories:
        if os.path.isfile(directory / FILE_NAME):
            cluster = load(directory)
            record = next((one for one in mounts.records(cluster) if one.pid == daemon.pid), None)
            if record is not None or os.path.realpath(cluster.run_directory) in daemon.open_paths:
                return cluster, record
    return None


def trace_address(pid: int, device: str) -> str:
    """Return the abstract Unix socket on which a mount accepts ``qunfs trace``."""
    return f"\0qunfs-trace-{pid}-{device}"


def benchmark_address(pid: int, device: str) -> str:
    """Return the abstract Unix socket on which a mount accepts the runs of ``qunfs bench``."""
    return f"{trace_address(pid, device)}-bench"


def source_naming(contents: Path) -> str:
    """Encode a mount's local data directory as its source name, which stays in the mount table if it is killed."""
    return _SOURCE + quote(os.fsencode(contents))


def folder_named_at(mountpoint: Path) -> Path | None:
    """Return the local data directory in which a mount may leave unsent updates, or None.

    A running mount process has that directory open, which shows its present path.  If the process was killed, or the
    directory was deleted (as by a move to another disk), only the source field of the mount table is left.  That field
    has the path at the time of mounting: of the data directory (:func:`source_naming`), or with ``-o show_source`` of
    the cluster's directory, whose mount records then name the data directory.
    """
    place = mounts.mountpoint_named(mountpoint)
    mount = place.mounted_here
    if mount is not None and not (mount.is_ours and mount.source.startswith((_SOURCE, "/"))):
        return None
    for daemon in mount_daemons.at(place):
        if daemon.label.is_snapshot:
            return None
        if daemon.folder is not None:
            return daemon.folder
    if mount is None:
        return None
    if mount.source.startswith(_SOURCE):
        return Path(os.fsdecode(unquote_to_bytes(mount.source.removeprefix(_SOURCE))))
    if "ro" in mount.options:
        return None
    if _is_gone(Path(mount.source)):
        return Path(mount.source)
    from qunfs.cluster import load

    try:
        running, killed = mounts.running_and_abandoned(load(Path(mount.source)))
    except LocalError:  # A broken cluster file must not prevent unmounting.
        return None
    return next((Path(record.contents) for record in running + killed if record.device == mount.device), None)


@contextmanager
def folder_of(mountpoint: Path) -> Iterator[Path | None]:
    """Yield a path to :func:`folder_named_at` that stays right if the folder is moved while the mount ends."""
    folder = folder_named_at(mountpoint)
    with ExitStack() as stack:
        if folder is not None:
            with suppress(OSError):
                folder = stack.enter_context(pinned(folder))
        yield folder


def _is_gone(folder: Path) -> bool:
    try:
        folder.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _unsent_in(folder: Path) -> int:
    """Return the number of updates in a folder's journal.  Raises LocalError."""
    from qunfs.client.vfs.journal import NAME, JournalFile

    if not os.path.isfile(folder / NAME):
        return 0
    return len(JournalFile(folder).backlog().entries)


def await_sent(folder: Path, seconds_max: float) -> str | None:
    """Wait until a mount that keeps running has sent its updates.  Return a warning if it has not in time."""
    end = time.monotonic() + seconds_max
    while True:
        try:
            if not (count := _unsent_in(folder)):
                return None
            warning = f"{counted(count, 'update')} could not be sent yet"
        except LocalError as error:  # The mount may be rewriting the journal.
            warning = str(error)
        if time.monotonic() > end:
            return warning
        time.sleep(_POLL_SECONDS)


def left_in(folder: Path) -> str | None:
    """Return a warning if the local data directory of an ended mount holds updates that were never sent."""
    try:
        count = _unsent_in(folder)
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

    if _is_gone(folder):
        return f"{folder} was moved or deleted, and may hold unsent updates: mount with it before this machine restarts"
    folder = Path(os.path.realpath(folder))
    left = left_in(folder)
    if left is not None:
        try:
            seal_abandoned(folder)
        except LocalError:
            pass  # The journal cannot be read, which ``left`` already says.
        except OSError as error:
            left += f" before this machine restarts, because it cannot be synced ({error.strerror})"
    if count := take_refused(folder):
        refused = f"{counted(count, 'acknowledged update')} failed or got another name: see the mount's log"
        return refused if left is None else f"{refused}; {left}"
    return left


def unsent_updates(
    cluster: Cluster, running: Sequence[mounts.MountRecord], killed: Sequence[mounts.MountRecord]
) -> Iterator[str]:
    """Yield a warning for each contents folder (a mount's data directory) with unsent updates and no running mount."""
    folders = {followed(cluster.contents_directory(client.name)) for client in cluster.clients}
    folders |= {followed(Path(record.contents)) for record in killed}
    folders -= {followed(Path(record.contents)) for record in running}
    yield from filter(None, map(left_in, sorted(folders)))


def hand_over(folder: Path, cluster: Cluster) -> Path:
    """Assign a mount's data directory (contents folder) to a cluster, and return its real path.  Raises LocalError."""
    from qunfs.client.vfs import store_ownership
    from qunfs.client.vfs.content_store import FolderInUse, locked

    is_link = lookups.is_symlink(folder)
    folder = followed(folder)
    if is_link:  # cp -a copies only the link to a folder on another disk.
        raise LocalError(f"that is a link to {folder}, not a copy: make one (cp -aL), or name that folder itself")
    if not lookups.is_file(folder / "store"):
        raise LocalError(f"{folder} is not a contents folder: name one, such as OLD/clients/NAME/contents")
    try:
        with locked(folder):
            if not store_ownership.is_own(cluster, folder):
                store_ownership.require_no_ties(folder)
            store_ownership.assign(cluster, folder)
    except FolderInUse as error:
        raise LocalError(f"contents folder {folder} is in use: first end its mount or NFS server") from error
    return folder
