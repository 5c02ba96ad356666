"""The format file of a block server's directory, which records the cluster and format."""

import contextlib
import os
import re
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import sync_directory
from qunfs.cluster import keys
from qunfs.protocol.model.errors import StorageError
from qunfs.server.blocks.log import SEGMENTS

FORMAT: Final = "qunfs blocks 2"
_INCOMPLETE: Final = "qunfs blocks 1"
"""The mark of a directory whose databases may not exist yet."""
FILE_NAME: Final = "format"


class DataDirectory:
    """A block server's data directory.  Methods may raise OSError."""

    def __init__(self, directory: Path, identity: bytes) -> None:
        """Read or create the format file.  Raise StorageError if the directory does not belong to this cluster."""
        self._directory = directory
        self._path = directory / FILE_NAME
        if not lookups.exists(self._path):
            if any(lookups.glob(directory, f"{SEGMENTS}.*")):
                remedy = "restore it, or empty the folder and run: qunfs contents scrub"
                raise StorageError(f"{self._path} is missing: {remedy}")
            keys.replace(self._path, f"{_INCOMPLETE}\n{identity.hex()}\n{os.urandom(32).hex()}\n")
            sync_directory(directory)
            sync_directory(directory.parent)
        pattern = f"({FORMAT}|{_INCOMPLETE})\n{identity.hex()}\n([0-9a-f]{{64}})\n"
        match = re.fullmatch(pattern, self._path.read_text("ascii", "replace"))
        if match is None:
            remedy = "give this server an empty folder"
            raise StorageError(f"{self._path} is from another cluster or release, or damaged: {remedy}")
        self._is_complete = match[1] == FORMAT
        self._text = match[0].replace(_INCOMPLETE, FORMAT)
        self.secret: Final = bytes.fromhex(match[2])
        """Key for the checksums of the log's record headers."""

    def lacks(self, name: str) -> bool:
        """Return whether a database file is missing or empty although the directory's format requires it."""
        path = self._directory / name
        return self._is_complete and not (lookups.exists(path) and path.stat().st_size)

    def require(self, *names: str) -> None:
        """Raise StorageError if an open database file was deleted, since writes to it would be silently lost.

        The next start then detects the loss.  That start needs the secret in the format file, so the file is written
        again if it was deleted too.
        """
        if not lookups.exists(self._path):
            with contextlib.suppress(FileNotFoundError):
                keys.replace(self._path, self._text)
        for name in filter(self.lacks, names):
            raise StorageError(f"{self._directory / name} was removed, and will be recreated")

    def finish_creating(self) -> None:
        """Record that the databases exist, so that their loss is noticed."""
        if not self._is_complete:
            sync_directory(self._directory)
            # Overwrite in place: only one byte changes, which works on a full disk.
            with self._path.open("r+b", buffering=0) as file:
                file.write(FORMAT.encode())
                os.fsync(file.fileno())
            self._is_complete = True
