"""The file that a daemon locks while it lives, and in which it keeps its record.

A daemon runs if, and only if, its lock is held.  The kernel frees the lock however the process ends, a moved directory
takes it along, and a copy has none.  It is a POSIX record lock: children do not inherit it, and the kernel names its
holder in the pid namespace of whoever asks.

Two facts are in the range of the lock, where a full disk cannot keep them from being recorded:

* It starts at an offset that follows from the inode of the file's directory.  So a copy made of hard links, which
  shares the file, does not seem to run.
* It has one byte at first, and two once the daemon listens.

The record is the file's first line, which ends with at least one space.  It is overwritten in place, which needs no
free space either.
"""

import fcntl
import os
import stat
import struct
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from qunfs.base import btrfs, records
from qunfs.base.open_files import open_files
from qunfs.base.paths import give_to_owner, make_folder
from qunfs.base.system_errors import process_remedy

BYTES_MAX: Final = 16 << 20
DELETED: Final = " (deleted)"
"""The suffix that /proc adds to the path of an open file that was deleted."""

_F_OFD_GETLK: Final = 36
"""Unlike F_GETLK, this also reports the caller's own lock.  Not every build of Python has the constant."""
_FLOCK: Final = struct.Struct("hhqqi4x")
_LINE_BYTES: Final = 2048
_READS_MAX: Final = 4
_REREAD_S: Final = 0.005

_held: dict[tuple[int, int], int] = {}
"""This process's locked files, by device and inode.  Closing any other descriptor of one would free its lock."""


class _Writer(msgspec.Struct, frozen=True):
    """The fields that every record has, and that identify the process which wrote it."""

    pid: int
    since: float


class State(NamedTuple):
    """The contents of a daemon's file, and the state of its lock."""

    path: Path
    """Where the file was read.  That is in /proc if it has been deleted."""
    pid: int | None = None
    """The holder of the lock, or None.  It is 0 if the holder is in another container or on another machine."""
    is_listening: bool = False
    line: bytes = b""
    rest: bytes = b""
    written_at: float = 0.0
    is_deleted: bool = False
    is_unreadable: bool = False
    """True if this user may not read the file, and so cannot tell whether the daemon runs."""

    @property
    def is_padded(self) -> bool:
        """Whether the file has a record that was written under a lock, unlike those of protocol 18."""
        return self.line.endswith(b" ")


class LockFile:
    """A daemon's own file, which stays locked until it is closed or the process ends."""

    def __init__(self, path: Path, *, wait: bool = False) -> None:
        """Create the file if need be, and lock it.  Raises OSError, which is BlockingIOError if another holds it."""
        make_folder(path.parent)
        self._start = _start_in(path.parent)
        self._line_bytes = 0
        self.descriptor = open_in_place(path)
        """The open file.  Its position is after the record, and this class does not write there again."""
        try:
            fcntl.lockf(self.descriptor, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB), 1, self._start)
        except BaseException:
            os.close(self.descriptor)
            raise
        self._identity = _identity(os.fstat(self.descriptor))
        _held[self._identity] = self.descriptor

    def write(self, record: object) -> None:
        """Replace the record.  The first call also erases what an earlier process has left.  Raises OSError."""
        is_first = not self._line_bytes
        line = records.save(record).ljust(max(_LINE_BYTES, self._line_bytes) - 2) + b" \n"
        data = line.ljust(btrfs.NOT_INLINE_BYTES) if is_first else line
        os.pwrite(self.descriptor, data, 0)
        if is_first:
            os.ftruncate(self.descriptor, len(data))
        self._line_bytes = os.lseek(self.descriptor, len(line), os.SEEK_SET)

    def note_listening(self) -> None:
        """Extend the lock, to say that the daemon accepts connections and handles signals."""
        fcntl.lockf(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 2, self._start)

    def is_deleted(self) -> bool:
        """Return whether the file has lost its name."""
        return os.fstat(self.descriptor).st_nlink == 0

    def close(self) -> None:
        """Free the lock."""
        del _held[self._identity]
        os.close(self.descriptor)


def open_in_place(path: Path) -> int:
    """Open a file that must stay writable on a full disk, and create it if it is missing.  Raises OSError."""
    flags = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK
    try:
        descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, 0o644)
    except FileExistsError:
        return os.open(path, flags)
    with suppress(OSError):
        give_to_owner(path)
    with suppress(OSError):
        if btrfs.uuid_of(path.parent) is not None:
            btrfs.set_nocow(descriptor)
    return descriptor


def look(path: Path) -> State:
    """Return the state of a daemon's file.

    A move to another file system is a copy and a deletion, so the lock stays on the deleted original.  If the process
    that wrote the record still holds that, return the original's state.
    """
    state = _read(path)
    writer = _writer_of(state.line) if state.pid is None else None
    if writer is not None:
        for _, original in deleted_by(writer.pid, path.name):
            if _writer_of(original.line) == writer:
                return original
    return state


def again(state: State) -> State:
    """Return the present state of the same file."""
    return _read(state.path, is_deleted=state.is_deleted)


def deleted_by(pid: int, *patterns: str) -> Iterator[tuple[Path, State]]:
    """Yield the last path and the state of each deleted file that matches a pattern, and that a process has locked."""
    for link, target in open_files(pid):
        if target.endswith(DELETED) and any(map((path := Path(target.removesuffix(DELETED))).match, patterns)):
            state = _read(Path(link), is_deleted=True)
            if state.pid == pid:
                yield path, state


def _read(path: Path, *, is_deleted: bool = False) -> State:
    try:
        status = path.stat()
        if not stat.S_ISREG(status.st_mode) or status.st_size > BYTES_MAX:
            return State(path)
        # The directory of a deleted file may be gone too, so any range counts.
        start, length = (0, 0) if is_deleted else (_start_in(path.parent), 2)
        if (own := _held.get(_identity(status))) is not None:
            return _state_of(own, path, start, length)._replace(is_deleted=is_deleted)
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as file:
            return _state_of(file.fileno(), path, start, length)._replace(is_deleted=is_deleted)
    except OSError as error:
        if process_remedy(error):  # This process lacks resources, which says nothing about the daemon.
            raise
        return State(path, is_unreadable=isinstance(error, PermissionError))


def _state_of(descriptor: int, path: Path, start: int, length: int) -> State:
    # Only write locks conflict with a read lock, so a user who may merely read the file cannot pose as the daemon.
    question = _FLOCK.pack(fcntl.F_RDLCK, os.SEEK_SET, start, length, 0)
    kind, _, _, locked_bytes, pid = _FLOCK.unpack(fcntl.fcntl(descriptor, _F_OFD_GETLK, question))
    is_held = kind != fcntl.F_UNLCK
    for _ in range(_READS_MAX):  # A read can overlap the holder's write.
        status = os.fstat(descriptor)
        data = os.pread(descriptor, status.st_size, 0)
        line, _, rest = data.partition(b"\n")
        if not is_held or (data == os.pread(descriptor, status.st_size, 0) and _writer_of(line)):
            break
        time.sleep(_REREAD_S)
    holder = max(pid, 0) if is_held else None
    return State(path, holder, is_held and locked_bytes == 2, line, rest.strip(), status.st_mtime)


def _writer_of(line: bytes) -> _Writer | None:
    with suppress(records.BadRecord):
        return records.load(_Writer, line)
    return None


def _start_in(directory: Path) -> int:
    return directory.stat().st_ino % (1 << 61) * 2


def _identity(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino
