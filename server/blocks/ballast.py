"""A preallocated file that is deleted on a full disk, so that garbage can still be marked and deleted."""

import contextlib
import os
from pathlib import Path
from typing import Final

from qunfs.base import libc
from qunfs.server.extents import is_on_btrfs

BALLAST_BYTES: Final = 8 << 20
_FILE_NAME: Final = "ballast"


def allocate(directory: Path) -> None:
    """Preallocate the ballast, if the disk allows."""
    with contextlib.suppress(OSError), (directory / _FILE_NAME).open("ab") as file:
        if file.tell() < BALLAST_BYTES:
            os.posix_fallocate(file.fileno(), 0, BALLAST_BYTES)


def release(directory: Path) -> None:
    """Delete the ballast, if there is one, and wait until its space is free.  Raises OSError.

    XFS frees a deleted file in the background, but a truncated one at once.  btrfs frees either at its next commit.
    """
    with contextlib.suppress(FileNotFoundError), (directory / _FILE_NAME).open("r+b") as file:
        (directory / _FILE_NAME).unlink()
        file.truncate(0)
        if is_on_btrfs(directory):
            with contextlib.suppress(OSError):  # It also reports the errors of other files on the disk.
                libc.call("syncfs", file.fileno())
