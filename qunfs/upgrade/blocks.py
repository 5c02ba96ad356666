"""Convert a block store.

In ``qunfs blocks 1``, segments were named ``*.log``, which tools that clean up logs would delete.  Their bytes are the
same.  The block server then treats the directory like a new one: it creates the missing tables, and raises the format.
"""

from pathlib import Path

from qunfs.base import lookups
from qunfs.base.paths import sync_directory
from qunfs.server.blocks.folder import DataDirectory
from qunfs.server.blocks.log import SEGMENTS, SUFFIX
from qunfs.server.blocks.space import DiskSpace


def convert(directory: Path, identity: bytes) -> None:
    """Rename the old segments of a locked store.  Raises OSError, and StorageError if it is another cluster's."""
    old = list(lookups.glob(directory, f"{SEGMENTS}.log"))
    if not old:
        return
    DataDirectory(directory, identity)

    def rename() -> None:
        for path in old:
            if not lookups.exists(path.with_suffix(SUFFIX)):
                path.rename(path.with_suffix(SUFFIX))
        sync_directory(directory)

    DiskSpace(directory).retry_if_full(rename)
