"""Paths as users give them, and names that are to last."""

import os
from pathlib import Path

from qunfs.protocol.model.errors import LocalError


def absolute(path: Path) -> Path:
    """A path that no longer depends on the current directory.  Raises LocalError when there is none any more."""
    try:
        return path.absolute()
    except FileNotFoundError as error:
        raise LocalError(f"{path}: the current directory was removed; go elsewhere or give absolute paths") from error


def sync_directory(directory: Path) -> None:
    """Have the names in a directory survive a power cut.  Raises OSError."""
    opened = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(opened)
    finally:
        os.close(opened)
