"""``FOLDER/cluster.id``: the identity of the one cluster that may use a contents folder.

A cluster that was loaded from a dump has the ids and stores of the first one.  With the same folder, either would
delete and overwrite the bytes of the other's files.  A copy of the folder has bytes of its own, so it goes to the
first cluster that opens it.
"""

import contextlib
import json
import logging
import re
import shlex
from pathlib import Path
from typing import Final

from qunfs.base.paths import read_small, sync_directory
from qunfs.cluster import FILE_NAME, Cluster, keys, load
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs import journal, power_cuts
from qunfs.vfs.folder import ContentStore

log = logging.getLogger(__name__)

NAME: Final = "cluster.id"
LOCK_CLIENTS: Final = "lock-clients.json"
"""An NFS server lists there the hosts that hold locks."""


def open_folder(cluster: Cluster, folder: Path) -> ContentStore:
    """Open a contents folder of this cluster, or make it.  Raises LocalError, also when it is another cluster's."""
    return ContentStore(folder, lambda: _admit(cluster, folder))


def is_own(cluster: Cluster, folder: Path) -> bool:
    """Return whether a folder says that it is this cluster's.  Raises LocalError."""
    return (folder / NAME).exists() and _objection(cluster, folder) is None


def shares_files(folder: Path) -> bool:
    """Return whether a folder looks like a copy that is made of links, or like the original of one.  Raises OSError."""
    return (folder / "store").is_symlink() or (folder / "store").stat().st_nlink > 1 or (folder / "data").is_symlink()


def assign(cluster: Cluster, folder: Path) -> None:
    """Make a folder, whose lock the caller holds, this cluster's.  Raises OSError."""
    keys.replace(folder / NAME, f"{cluster.identity.hex()}\n", 0o644)
    if power_cuts.is_copy(folder):  # The note is void in a copy, and would let the next cluster take the folder.
        (folder / power_cuts.NAME).unlink()
    sync_directory(folder)


def require_no_ties(folder: Path) -> None:
    """Raises LocalError for whatever would still reach from the folder to its former cluster, and OSError."""
    if shares_files(folder):
        raise LocalError(f"{folder} may share its files with another folder, by links: hand over a copy (cp -aL)")
    if journal.JournalFile(folder).backlog().entries:
        raise LocalError(
            f"{folder} holds unsent updates of its cluster: mount it there once and take a new dump, "
            f"or remove {folder / journal.NAME} to do without them"
        )
    if _may_list_hosts(folder / LOCK_CLIENTS):
        raise LocalError(
            f"{folder} lists NFS clients that hold locks in its cluster, and a new server would have them reclaim "
            f"those: unmount them first, or, in a copy, remove {folder / LOCK_CLIENTS}"
        )


def _may_list_hosts(path: Path) -> bool:
    try:
        found = json.loads(read_small(path))
        return bool(found["hosts"] or found.get("clients"))
    except FileNotFoundError:
        return False
    except (OSError, ValueError, TypeError, LookupError, RecursionError):
        return True


def _admit(cluster: Cluster, folder: Path) -> None:
    if objection := _objection(cluster, folder):
        try:
            if _is_spare_copy(cluster, folder):
                require_no_ties(folder)
                assign(cluster, folder)
                log.warning("%s is a copy of another cluster's folder, and belongs to this cluster now", folder)
                return
        except OSError as error:
            raise LocalError(f"contents folder {folder} cannot be given to this cluster: {error.strerror}") from error
        command = shlex.join(["qunfs", "handover", str(folder.resolve()), str(cluster.directory)])
        raise LocalError(
            f"contents folder {folder} {objection}: if it is a copy (cp -aL, see docs/guides/backup.md), "
            f"or if no other cluster needs it any more: {command}"
        )
    if not (folder / NAME).exists():
        try:
            assign(cluster, folder)
        except OSError as error:  # the disk may be full, and it takes a mount to make room
            log.warning("%s cannot be written (%s): the next start tries again", folder / NAME, error.strerror)


def _objection(cluster: Cluster, folder: Path) -> str | None:
    try:
        text = read_small(folder / NAME).strip()
    except FileNotFoundError:
        return _objection_to_unnamed(cluster, folder)
    except OSError as error:
        raise LocalError(f"{folder / NAME} cannot be read: {error.strerror}; repair it, or move it away") from error
    if not re.fullmatch(rb"[0-9a-f]{32}", text):
        return f"does not say whose it is, for its file {NAME!r} is damaged"
    if text.decode() != cluster.identity.hex():
        return f"belongs to another cluster (identity {text.decode()})"
    return None


def _objection_to_unnamed(cluster: Cluster, folder: Path) -> str | None:
    """A folder of an earlier release is judged by its place, or else by its age."""
    store = (folder / "store").stat()  # written once, at the first use
    if not store.st_size:
        return None
    is_older = store.st_mtime_ns < cluster.genesis.time_ns
    if is_older and shares_files(folder):
        return "is older than this cluster, and shares its files with another folder"
    if home := _cluster_around(folder):
        return None if _is_home_of(cluster, home) else f"belongs to another cluster ({home})"
    return "is older than this cluster" if is_older else None


def _is_spare_copy(cluster: Cluster, folder: Path) -> bool:
    """Return whether a folder is a copy that nothing has served from, and that no other cluster has in its place."""
    home = _cluster_around(folder)
    return power_cuts.is_copy(folder) and not folder.is_symlink() and (home is None or _is_home_of(cluster, home))


def _cluster_around(folder: Path) -> Path | None:
    """Return the directory of the cluster that has a folder in the default place, if there is one."""
    match folder.resolve().parts:
        case (*above, "clients", _, "contents") if Path(*above, FILE_NAME).exists():
            return Path(*above)
    return None


def _is_home_of(cluster: Cluster, directory: Path) -> bool:
    with contextlib.suppress(LocalError):
        return load(directory).identity == cluster.identity
    return False
