"""Remove directory trees, but never while something is mounted in them.

A mount in a tree holds somebody else's data.  Only the mount table shows it, because a bind mount may have the tree's
own device number.
"""

import errno
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
lazy import tempfile

from qunfs.base.paths import descriptor_of

MOUNTINFO: Final = Path("/proc/self/mountinfo")


def remove_tree(top: Path, *, ignore_errors: bool = False) -> None:
    """Remove a directory with all that it holds, if it exists.  Raises OSError, unless ``ignore_errors`` is true.

    Nothing is removed if ``top`` is a symbolic link, or if it or anything below it is a mount point.
    """
    try:
        if points := mount_points_in(_real_path(top)):
            raise OSError(errno.EBUSY, f"not removed, because {points[0]} is a mount point; unmount it", str(top))
        shutil.rmtree(top, ignore_errors=True)
        if os.path.lexists(top):
            _allow_removal(top)
            shutil.rmtree(top, ignore_errors=ignore_errors)
    except OSError as error:
        if not ignore_errors and not (isinstance(error, FileNotFoundError) and not os.path.lexists(top)):
            raise


@contextmanager
def scratch_directory(prefix: str, parent: Path | None = None) -> Iterator[Path]:
    """Yield a new private directory, and then remove it with :func:`remove_tree`.  Raises OSError."""
    made = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    try:
        yield made
    finally:
        remove_tree(made)


def mount_points_in(top: Path) -> list[Path]:
    """Return every mount point at or below a path that has no symbolic links, innermost first.  Raises OSError."""
    rows = os.fsdecode(MOUNTINFO.read_bytes()).split("\n")[:-1]  # Names may have any other line separator.
    points = (Path(unescape(row.split(" ")[4])) for row in reversed(rows))
    return [point for point in points if point.is_relative_to(top)]


def unescape(field: str) -> str:
    """Decode a field of the mount table."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


def _real_path(directory: Path) -> Path:
    """Return the kernel's name for a directory, which the mount table uses too."""
    with descriptor_of(directory, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW) as opened:
        return Path(f"/proc/self/fd/{opened}").readlink()


def _allow_removal(top: Path) -> None:
    """Make a tree's directories writable.  Its files keep their modes, since they may have names elsewhere too."""
    with suppress(OSError):
        top.chmod(0o700)
    for parent, directories, _ in top.walk():
        for name in directories:
            with suppress(OSError):
                (parent / name).chmod(0o700)
