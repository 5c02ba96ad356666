"""The check for a wrong disk, made before a server opens its data."""

from contextlib import suppress
from pathlib import Path

from qunfs.protocol.model.errors import StorageError
from qunfs.protocol.replica.startup_state import owner_of
from qunfs.upgrade.database import open_unconverted


def require_own_disk(directory: Path, server: int) -> None:
    """Raise StorageError if a data directory is another server's.  This changes nothing in it."""
    owner = None
    with suppress(StorageError), open_unconverted(directory) as rows:  # Opening the store reports any other problem.
        owner = owner_of(rows.note)
    if owner not in (None, server):
        raise StorageError(
            f"{directory} holds the data of server {owner}, not of server {server}, and was left untouched: "
            "put the right disk there, or an empty one if that is lost"
        )
