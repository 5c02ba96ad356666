"""Tie a contents folder to the one cluster that may use it, by recording the cluster's id in ``FOLDER/cluster.id``.

A cluster that was loaded from a dump has the same object ids and store ids as the original cluster.  If the two shared
a folder, each would delete and overwrite the other's file data.  A copy of the folder has its own data, so a
cluster may take one that was put into its own directory.  A copy elsewhere may be somebody's backup.
"""

import contextlib
import logging
import re
from pathlib import Path
from typing import Final

from msgspec import Struct

from qunfs.base import lookups, records
from qunfs.base.formatting import quoted
from qunfs.base.paths import OwnerRights, is_root_visiting, pinned, read_small, sync_directory
from qunfs.client.vfs import journal, power_cuts
from qunfs.client.vfs.content_store import ContentStore
from qunfs.cluster import FILE_NAME, Cluster, keys, load
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger(__name__)

NAME: Final = "cluster.id"
LOCK_CLIENTS: Final = "lock-clients.json"
"""Name of the file in a contents folder where an NFS server lists the hosts that hold locks."""
_IDENTITY: Final = re.compile(rb"[0-9a-f]{32}")


def open_folder(cluster: Cluster, folder: Path) -> ContentStore:
    """Open or create a contents folder for this cluster.  Raises LocalError, also if another cluster owns it."""
    with contextlib.suppress(OSError):  # Opening the folder reports what is wrong.
        if is_root_visiting(cluster.directory):
            _create_for_owner(cluster, folder)
    return ContentStore(folder, lambda: admit(cluster, folder))


def _create_for_owner(cluster: Cluster, folder: Path) -> None:
    """Create a missing folder as the owner of the cluster's directory, if it is to lie in one of that user's."""
    above = next(path for path in folder.absolute().parents if lookups.exists(path))
    with pinned(above) as held:
        if held.stat().st_uid == cluster.directory.stat().st_uid:
            with OwnerRights(held):
                (held / folder.absolute().relative_to(above)).mkdir(parents=True)


def is_own(cluster: Cluster, folder: Path) -> bool:
    """Return whether the folder's ``cluster.id`` file names this cluster.  Raises LocalError."""
    return lookups.exists(folder / NAME) and _refusal_reason(cluster, folder) is None


def is_given_away(cluster: Cluster, folder: Path) -> bool:
    """Return whether the folder's ``cluster.id`` file names another cluster, which keeps it.  Raises OSError."""
    try:
        text = read_small(folder / NAME).strip()
    except FileNotFoundError:
        return False
    is_foreign = _IDENTITY.fullmatch(text) is not None and text.decode() != cluster.identity.hex()
    return is_foreign and not _is_unused_copy(cluster, folder)


def shares_files(folder: Path) -> bool:
    """Return whether a folder seems to share files with another through hard or symbolic links.  Raises OSError."""
    return (
        lookups.is_symlink(folder / "store")
        or (folder / "store").stat().st_nlink > 1
        or lookups.is_symlink(folder / "data")
    )


def assign(cluster: Cluster, folder: Path) -> None:
    """Record this cluster as the owner of a folder.  The caller must hold the folder's lock.  Raises OSError."""
    keys.replace(folder / NAME, f"{cluster.identity.hex()}\n", 0o644)
    if power_cuts.is_copy(folder):  # A copied power.json is invalid, and would let the next cluster take the folder.
        (folder / power_cuts.NAME).unlink()
    sync_directory(folder)


def require_no_ties(folder: Path) -> None:
    """Check that a folder can be handed over to another cluster.

    Raises LocalError if it shares files through links, holds unsent updates, or lists NFS clients with locks.  May also
    raise OSError.
    """
    if shares_files(folder):
        raise LocalError(f"{folder} may share its files with another folder, by links: hand over a copy (cp -aL)")
    if journal.JournalFile(folder).backlog().entries:
        raise LocalError(
            f"{folder} holds unsent updates of its cluster: mount it there once and take a new dump, "
            f"or remove {folder / journal.NAME} to discard them"
        )
    if _may_list_hosts(folder / LOCK_CLIENTS):
        raise LocalError(
            f"{folder} lists NFS clients that hold locks in its cluster, and a new server would have them reclaim "
            f"those: unmount them first, or, in a copy, remove {folder / LOCK_CLIENTS}"
        )


class _LockClients(Struct):
    """The lists in an NFS server's file ``LOCK_CLIENTS``, whose entries only that server understands."""

    hosts: list[object]
    clients: tuple[object, ...] = ()


def _may_list_hosts(path: Path) -> bool:
    """Return whether the lock client file lists any NFS client, or exists but cannot be read."""
    try:
        found = records.load(_LockClients, read_small(path))
        return bool(found.hosts or found.clients)
    except FileNotFoundError:
        return False
    except OSError, records.BadRecord:
        return True


def admit(cluster: Cluster, folder: Path, without_id: str | None = None) -> None:
    """Raise LocalError unless this cluster may use the folder.  Take ownership of a new folder or an unused copy.

    ``without_id`` is a reason to refuse the folder if it has no ``cluster.id``.  The caller must hold its lock.
    """
    if reason := _refusal_reason(cluster, folder, without_id):
        try:
            if _is_unused_copy(cluster, folder):
                require_no_ties(folder)
                assign(cluster, folder)
                log.warning("%s is a copy of another cluster's folder, and belongs to this cluster now", folder)
                return
        except OSError as error:
            raise LocalError(f"contents folder {folder} cannot be given to this cluster: {error.strerror}") from error
        command = quoted("qunfs", "handover", folder.resolve(), cluster.directory)
        raise LocalError(
            f"contents folder {folder} {reason}: if it is a copy (cp -aL, see docs/guides/backup.md), "
            f"or if no other cluster needs it any more: {command}"
        )
    if not lookups.exists(folder / NAME):
        try:
            assign(cluster, folder)
        except OSError as error:  # The disk may be full, and deleting files requires a working mount.
            log.warning("%s cannot be written (%s): the next start tries again", folder / NAME, error.strerror)


def _refusal_reason(cluster: Cluster, folder: Path, without_id: str | None = None) -> str | None:
    """Return the reason why this cluster may not use the folder, or None if it may."""
    try:
        text = read_small(folder / NAME).strip()
    except FileNotFoundError:
        return without_id
    except OSError as error:
        raise LocalError(f"{folder / NAME} cannot be read: {error.strerror}; repair it, or move it away") from error
    if not _IDENTITY.fullmatch(text):
        return f"has no known owner, because its file {NAME!r} is damaged"
    if text.decode() != cluster.identity.hex():
        return f"belongs to another cluster (identity {text.decode()})"
    return None


def _is_unused_copy(cluster: Cluster, folder: Path) -> bool:
    """Return whether a folder is a never-mounted copy at one of this cluster's default contents paths."""
    enclosing = enclosing_cluster(folder)
    if enclosing is None or not is_directory_of(cluster, enclosing):
        return False
    return power_cuts.is_copy(folder) and not lookups.is_symlink(folder)


def enclosing_cluster(folder: Path) -> Path | None:
    """Return the enclosing cluster directory if the folder is at ``CLUSTER/clients/NAME/contents``, or None."""
    match folder.resolve().parts:
        case (*above, "clients", _, "contents") if lookups.exists(Path(*above, FILE_NAME)):
            return Path(*above)
    return None


def is_directory_of(cluster: Cluster, directory: Path) -> bool:
    """Return whether a directory has a cluster.toml of this cluster."""
    with contextlib.suppress(LocalError):
        return load(directory).identity == cluster.identity
    return False
