"""``FOLDER/cluster.id``: the identity of the one cluster that may use a contents folder.

A cluster that was loaded from a dump has the ids and stores of the first one.  With the same folder, either would
delete and overwrite the bytes of the other's files.
"""

import contextlib
import logging
import re
import shlex
from pathlib import Path
from typing import Final

from qunfs.base.paths import read_small, sync_directory
from qunfs.cluster import FILE_NAME, Cluster, keys, load
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs.contents import ContentStore

log = logging.getLogger(__name__)

NAME: Final = "cluster.id"


def open_folder(cluster: Cluster, folder: Path) -> ContentStore:
    """A contents folder of this cluster, made at first use.  Raises LocalError, also when it is another cluster's."""
    return ContentStore(folder, lambda: _admit(cluster, folder))


def is_own(cluster: Cluster, folder: Path) -> bool:
    """Whether a folder says that it is this cluster's.  Raises LocalError."""
    return (folder / NAME).exists() and _objection(cluster, folder) is None


def shares_files(folder: Path) -> bool:
    """Whether a folder looks like a copy that is made of links, or like the original of one.  Raises OSError."""
    return (folder / "store").is_symlink() or (folder / "store").stat().st_nlink > 1 or (folder / "data").is_symlink()


def assign(cluster: Cluster, folder: Path) -> None:
    """Make a folder, whose lock the caller holds, this cluster's.  Raises OSError."""
    keys.replace(folder / NAME, f"{cluster.identity.hex()}\n", 0o644)
    sync_directory(folder)


def _admit(cluster: Cluster, folder: Path) -> None:
    if objection := _objection(cluster, folder):
        command = shlex.join(["qunfs", "handover", str(folder.resolve()), str(cluster.directory)])
        raise LocalError(
            f"contents folder {folder} {objection}: for a trial use a copy of it (docs/guides/backup.md); "
            f"if no other cluster needs it any more: {command}"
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
    match folder.resolve().parts:
        case (*above, "clients", _, "contents") if Path(*above, FILE_NAME).exists():
            with contextlib.suppress(LocalError):
                if load(Path(*above)).identity == cluster.identity:
                    return None
            return f"belongs to another cluster ({Path(*above)})"
    return "is older than this cluster" if is_older else None
