"""Look for files, without taking an unreadable one for a missing one.

pathlib's ``exists``, ``is_dir``, ``glob`` and the like ignore every OSError.  After EIO, a sealed server would then
count as open, and a store as new and empty.  These functions ignore only the errors that mean "there is no such file".
"""

import errno
import fnmatch
import os
import stat
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

_NO_SUCH_FILE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    """Return whether a path leads to a file of any type.  Raises OSError."""
    return _mode_of(path) is not None


def is_dir(path: Path) -> bool:
    """Return whether a path leads to a directory.  Raises OSError."""
    return stat.S_ISDIR(_mode_of(path) or 0)


def is_file(path: Path) -> bool:
    """Return whether a path leads to a regular file.  Raises OSError."""
    return stat.S_ISREG(_mode_of(path) or 0)


def is_symlink(path: Path) -> bool:
    """Return whether a path is a symbolic link.  Raises OSError."""
    return stat.S_ISLNK(_mode_of(path, follow_symlinks=False) or 0)


def glob(directory: Path, pattern: str) -> Iterator[Path]:
    """Yield the paths below a directory that match a shell pattern, which may have several components.

    Directories that this user may not read are skipped, as by a shell.  Raises OSError for other failures.
    """
    first, _, rest = pattern.partition("/")
    for name in fnmatch.filter(_names_in(directory), first):
        if rest:
            yield from glob(directory / name, rest)
        else:
            yield directory / name


def unless_hung[T](look: Callable[[], T], seconds: float) -> T | None:
    """Return the result of a look at files, or None if their mount does not answer in time.  It must not raise."""
    answers: list[T] = []
    thread = threading.Thread(target=lambda: answers.append(look()), daemon=True)
    thread.start()
    thread.join(seconds)
    return answers[0] if answers else None


def _mode_of(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # No file's name has a NUL or a lone surrogate.
        return None
    except OSError as error:
        if error.errno in _NO_SUCH_FILE:
            return None
        raise


def _names_in(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError as error:
        if error.errno in _NO_SUCH_FILE or isinstance(error, PermissionError):
            return []
        raise
