"""File helpers: bounded reads, atomic and durable writes, and ownership of files that root creates for other users."""

import contextlib
import errno
import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.steps import Do, Step, remedy_of
from qunfs.protocol.model.errors import LocalError

SMALL_BYTES_MAX: Final = 1 << 20
"""Default size limit for key files and status files, about a thousand times their usual size."""
LOG_NAME: Final = re.compile(r"(?:server-|mount-|upkeep)[^/]*\.log")
"""Pattern for the name of a log in ``DIR/log``.  A rotated log has a further suffix, such as ``.1``."""
LOG_MODE: Final = 0o600


def read_small(path: Path, bytes_max: int = SMALL_BYTES_MAX) -> bytes:
    """Read a whole regular file.  Raises OSError, also if it exceeds ``bytes_max`` or is a pipe or device."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise OSError(errno.EINVAL, "Not a regular file", str(path))
        if status.st_size > bytes_max:
            raise OSError(errno.EINVAL, f"Larger than {bytes_max >> 20} MiB", str(path))
        return file.read()


def absolute(path: Path) -> Path:
    """Return the absolute form of a path.  Raises LocalError if the current directory has been removed."""
    try:
        return path.absolute()
    except FileNotFoundError as error:
        raise LocalError(f"{path}: the current directory was removed; go elsewhere or give absolute paths") from error


def require_link_target(path: Path) -> None:
    """Raise LocalError if a directory is a symbolic link that leads nowhere, as before its disk is mounted."""
    if lookups.is_symlink(path) and not lookups.exists(path):
        mount = Step(Do.MOUNT_DISK, f"{path} links to {path.readlink()}, which is missing: mount its disk")
        raise LocalError(remedy_of(mount, Step(Do.GIVE_UP_DISK, "create the directory on a new one", "that is lost")))


@contextlib.contextmanager
def descriptor_of(path: Path, flags: int) -> Iterator[int]:
    """Yield a descriptor of a file or directory, and close it when the block ends.  Raises OSError.

    A file that O_CREAT creates is private.
    """
    opened = os.open(path, flags, 0o600)
    try:
        yield opened
    finally:
        os.close(opened)


def sync_directory(directory: Path, *, names_only: bool = False) -> None:
    """Sync a directory, so that its entries survive a power cut.  Raises OSError.

    On a qunfs mount this also syncs all files below the directory, unless ``names_only`` is true.
    """
    with descriptor_of(directory, os.O_RDONLY | os.O_DIRECTORY) as opened:
        (os.fdatasync if names_only else os.fsync)(opened)


@contextlib.contextmanager
def pinned(directory: Path) -> Iterator[Path]:
    """Yield a path that leads to this directory even if it is moved, and never to one that takes its place.

    Resolve the path for messages.  Its ``parent`` is meaningless.  Raises OSError.
    """
    with descriptor_of(directory, os.O_PATH | os.O_DIRECTORY) as opened:
        yield Path(f"/proc/self/fd/{opened}")


def give_to_owner(path: Path) -> None:
    """If running as root, chown a path to the owner of its parent directory, whose processes need to use it."""
    if os.geteuid() == 0:
        owner = path.parent.stat()
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def is_root_visiting(directory: Path) -> bool:
    """Return whether this process runs as root and the directory belongs to another user.  Raises OSError."""
    return os.geteuid() == 0 and directory.stat().st_uid != 0


class OwnerRights:
    """A reusable context in which a thread of root accesses files as the owner of a directory (setfsuid(2)).

    Files created within it belong to that owner without a chown, and the owner's symbolic links cannot lead root to
    files that the owner may not write.  If the process is not root, the context does nothing.
    """

    def __init__(self, directory: Path) -> None:
        """Look up the directory's owner.  Raises OSError."""
        status = directory.stat()
        self._ids = (status.st_uid, status.st_gid) if is_root_visiting(directory) else None

    def __enter__(self) -> None:
        if self._ids is not None:
            _set_file_system_ids(*self._ids)

    def __exit__(self, *_: object) -> None:
        if self._ids is not None:
            _set_file_system_ids(0, os.getegid())


def _set_file_system_ids(uid: int, gid: int) -> None:
    from qunfs.base import libc  # It is slow to load, and every command imports this module.

    libc.call("setfsgid", gid, holds_gil=True)
    libc.call("setfsuid", uid, holds_gil=True)


def chown_remedy(folder: Path, uid: int) -> str:
    """Return the advice for a user's folder in which root has left files."""
    return f"if root has used the folder, give it back: sudo chown -R {uid} {quoted(os.path.realpath(folder))}"


def make_folder(path: Path) -> None:
    """Create a directory if it is missing.  As root, try to chown it to its parent's owner.  Raises OSError."""
    if not lookups.is_dir(path):
        path.mkdir(parents=True, exist_ok=True)
        with contextlib.suppress(OSError):
            give_to_owner(path)


def can_write_in(folder: Path) -> bool:
    """Return whether this process may create files in a directory, after creating that if it is missing."""
    existing = next(one for one in (folder, *folder.parents) if os.path.exists(one))
    return os.access(existing, os.W_OK | os.X_OK, effective_ids=True)


@contextlib.contextmanager
def replacing(path: Path, writer: str | None = None) -> Iterator[Path]:
    """Yield a temporary path that atomically replaces ``path`` when the block ends, or is deleted on error.

    ``writer`` makes the temporary name unique among concurrent writers.  It defaults to the process id.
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
    """Create and yield a new file, and fsync it when the block ends.  Raises OSError, also if the path exists."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        yield file
        file.flush()
        os.fsync(file.fileno())


def write_draft(path: Path, text: str) -> None:
    """Write text to a new file, first unlinking the path, which may be another user's link.  Raises OSError."""
    path.unlink(missing_ok=True)
    with path.open("x", encoding="utf-8") as file:
        file.write(text)


def open_for_appending(path: Path, mode: int = 0o666) -> BinaryIO:
    """Open a file for appending, and create it and its directory if they are missing.  Raises OSError or LocalError.

    In another user's directory, root refuses to follow a symbolic link, and gives a new file to that user.
    """
    make_folder(path.parent)
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    if not is_root_visiting(path.parent):
        if lookups.is_symlink(path.parent) and is_root_visiting(path.parent.parent):
            raise _link_refused(path.parent)
        return open(os.open(path, flags, mode), "ab")
    if lookups.is_symlink(path):
        raise _link_refused(path)
    with contextlib.suppress(OSError):
        path.touch(mode, exist_ok=False)
        give_to_owner(path)
    return open(os.open(path, flags | os.O_NOFOLLOW, mode), "ab")


def _link_refused(link: Path) -> LocalError:
    return LocalError(f"{link}: root does not write through a link in another user's folder; remove the link")


def open_log(path: Path) -> BinaryIO:
    """Open a log file for appending, and make it and the logs beside it private.  Raises OSError or LocalError."""
    log = open_for_appending(path, LOG_MODE)
    make_logs_private(path.parent)
    return log


def make_logs_private(folder: Path) -> None:
    """Try to keep other users from reading a cluster's logs, which name files.  This includes rotated logs."""
    with contextlib.suppress(OSError), OwnerRights(folder.parent):
        if not lookups.is_symlink(folder):  # A link may lead to a directory that others use too, such as /var/log.
            with contextlib.suppress(OSError):
                folder.chmod(0o700)
        for log in folder.iterdir():
            if LOG_NAME.match(log.name) and not lookups.is_symlink(log):
                with contextlib.suppress(OSError):
                    log.chmod(LOG_MODE)
