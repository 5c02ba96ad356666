"""Paths as users give them, names that are to last, and what root makes in another user's directory."""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from qunfs.protocol.model.errors import LocalError

SMALL_BYTES_MAX: Final = 1 << 20
"""Of keys and of notes that processes leave: a thousand times what they have."""


def read_small(path: Path, bytes_max: int = SMALL_BYTES_MAX) -> bytes:
    """A whole file.  Raises OSError, also for a larger one, and for a pipe or a device, which may never end."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise OSError(errno.EINVAL, "Not a regular file", str(path))
        if status.st_size > bytes_max:
            raise OSError(errno.EINVAL, f"Larger than {bytes_max >> 20} MiB", str(path))
        return file.read()


def absolute(path: Path) -> Path:
    """A path that no longer depends on the current directory.  Raises LocalError when there is none any more."""
    try:
        return path.absolute()
    except FileNotFoundError as error:
        raise LocalError(f"{path}: the current directory was removed; go elsewhere or give absolute paths") from error


def sync_directory(directory: Path, *, names_only: bool = False) -> None:
    """Have the names in a directory survive a power cut.  Raises OSError.

    A mount of ours also syncs all files below it, unless ``names_only``.
    """
    opened = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        (os.fdatasync if names_only else os.fsync)(opened)
    finally:
        os.close(opened)


def give_to_owner(path: Path) -> None:
    """Have what root has made belong to the owner of the directory that it is in, whose processes are to use it."""
    if os.geteuid() == 0:
        owner = path.parent.stat()
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def is_root_visiting(directory: Path) -> bool:
    """Whether this is root, and the directory another user's.  Raises OSError."""
    return os.geteuid() == 0 and directory.stat().st_uid != 0


def make_folder(path: Path) -> None:
    """Unless it is there; for the owner of its parent, where the file system has owners.  Raises OSError."""
    if not path.is_dir():
        path.mkdir(parents=True, exist_ok=True)
        with contextlib.suppress(OSError):
            give_to_owner(path)


@contextlib.contextmanager
def replacing(path: Path, writer: str | None = None) -> Iterator[Path]:
    """The name for a draft, which takes the place of a file in one step when the block ends, or is removed if it fails.

    ``writer`` tells apart those who may do so at the same time; by default it is the process id.
    """
    draft = path.with_name(f".{path.name[:200]}.{writer or os.getpid()}.part")
    try:
        yield draft
        draft.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            draft.unlink()
        raise


@contextlib.contextmanager
def creating(path: Path, mode: int = 0o600) -> Iterator[BinaryIO]:
    """A new file, whose contents are on the disk when the block ends.  Raises OSError, also if the name is taken."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        yield file
        file.flush()
        os.fsync(file.fileno())


def write_draft(path: Path, text: str) -> None:
    """A new file, in place of whatever has the name: that may be another user's link.  Raises OSError."""
    path.unlink(missing_ok=True)
    with path.open("x", encoding="utf-8") as file:
        file.write(text)


def open_log(path: Path) -> BinaryIO:
    """For appending.  Root follows no link of another user's, and leaves a new log to that user.

    Raises OSError or LocalError.
    """
    make_folder(path.parent)
    if not is_root_visiting(path.parent):
        return path.open("ab")
    if path.is_symlink():
        raise LocalError(f"{path}: root does not log through a link in another user's folder; remove the link")
    with contextlib.suppress(OSError):
        path.touch(exist_ok=False)
        give_to_owner(path)
    return open(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o666), "ab")
