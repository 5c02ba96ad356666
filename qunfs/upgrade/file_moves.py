"""Add or remove the header of content files, with little free space, so that a crash at any point loses nothing.

A *source* is copied to the draft ``TARGET.new``.  Once that is on the disk it becomes the target, and once the target
is on the disk the source is deleted.  So a draft beside its source means nothing, and the copy starts again.

A large source is renamed to ``TARGET.MTIME.rest``, and then cut from its end as the draft is filled and synced.  The
new name says that the two belong together, also if a backup brings the source back.  A source with another hard link
is never cut.  Functions and methods raise OSError.
"""

import errno
import fcntl
import os
import re
import struct
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.client.vfs.content_file import START, ContentFile, Header
from qunfs.client.vfs.sync_tracker import sync_file_system

LEFTOVER: Final = re.compile(r"(?P<target>[0-9a-f]{16}[-.0-9a-fq]*)\.(?:new|(?P<mtime>-?\d+)\.rest)")
"""The name of a draft, or of the rest of a source."""
SPARE_BYTES: Final = 8 << 20
"""Free space that moves need, beyond that for the headers."""
_PIECE_BYTES: Final = 1 << 20
_STEP_BYTES_MAX: Final = 64 << 20


class Mover:
    """The moves within one file system.  They are complete after :meth:`flush`.

    ``disk`` is a descriptor on that file system.  ``on_copied`` is called with each number of bytes copied.
    ``committed`` returns the replicas' version of an object, or None if they do not tell.
    """

    def __init__(
        self,
        disk: int,
        as_owner: AbstractContextManager[None],
        on_copied: Callable[[int], None],
        committed: Callable[[int], int | None],
    ) -> None:
        self._disk = disk
        self._as_owner = as_owner
        self._on_copied = on_copied
        self._committed = committed
        self._sources: dict[Path, Path] = {}
        """Map from each target whose draft is complete to its source."""
        self._begin_step()

    def _begin_step(self) -> None:
        """Decide how many bytes may exist twice before the next sync."""
        space = os.statvfs(self._disk)
        free = space.f_bavail * space.f_frsize
        if space.f_files:  # Each draft also takes an inode.
            free = min(free, space.f_favail * START)
        self._room = min(_STEP_BYTES_MAX, free // 4)

    def move(self, source: Path, target: Path, size: int, label: Callable[[int, int], None]) -> None:
        """Move a file's bytes to a target of ``size`` bytes.  ``label`` is first called with both descriptors."""
        status = source.lstat()
        is_large = status.st_blocks * 512 > max(self._room, _PIECE_BYTES) and status.st_nlink == 1
        if is_large or self._room <= 0 or target in self._sources:
            self.flush()
        with _opened(source, os.O_RDONLY) as old, self._draft(target, os.O_CREAT | os.O_EXCL) as new:
            os.ftruncate(new, size)
            label(old, new)
            if not is_large:
                self._fill(old, new, target, status.st_mtime_ns, cuts=False)
                self._sources[target] = source
                return
        sync_file_system(self._disk)
        self._resume(source.rename(f"{target}.{status.st_mtime_ns}.rest"))

    def clear(self, leftovers: list[Path]) -> None:
        """Finish the moves that have begun to cut their sources, and drop the other drafts."""
        for path in leftovers:
            if path.suffix == ".rest":
                self._resume(path)
        for path in leftovers:
            path.unlink(missing_ok=True)

    def _resume(self, rest: Path) -> None:
        """Finish the move of a large file."""
        name = LEFTOVER.fullmatch(rest.name)
        assert name is not None
        target = rest.with_name(name["target"])
        sync_file_system(self._disk)
        if lookups.exists(_draft_of(target)):
            with _opened(rest, os.O_RDWR) as old, self._draft(target, 0) as new:
                self._fill(old, new, target, int(name["mtime"]), cuts=os.fstat(old).st_nlink == 1)
        self._sources[target] = rest
        self.flush()

    def _draft(self, target: Path, flags: int) -> AbstractContextManager[int]:
        with self._as_owner:
            return _opened(_draft_of(target), os.O_RDWR | flags)

    def _fill(self, old: int, new: int, target: Path, mtime: int, *, cuts: bool) -> None:
        shift = START if _has_header(target) else -START
        size = os.fstat(new).st_size
        for piece in reversed(list(_pieces(old))):
            _copy(old, new, range(max(piece.start, -shift), min(piece.stop, size - shift)), shift)
            self._room -= len(piece)
            self._on_copied(len(piece))
            if cuts and self._room <= 0:
                os.fsync(new)
                os.ftruncate(old, piece.start)
                os.fsync(old)  # A journaling file system frees the blocks only when its journal is committed.
                self._begin_step()
        os.utime(new, ns=(mtime, mtime))
        self._room -= 2 * START

    def flush(self) -> None:
        """Put the drafts in place, and delete their sources."""
        if not self._sources:
            return
        sync_file_system(self._disk)
        for target in self._sources:
            draft = _draft_of(target)
            with suppress(FileNotFoundError):  # The draft was put in place before a crash.
                if _has_header(target) and lookups.exists(target) and self._is_better(target, draft):
                    draft.unlink()
                else:
                    draft.replace(target)
        sync_file_system(self._disk)
        for source in self._sources.values():
            source.unlink()
        sync_file_system(self._disk)
        self._sources.clear()
        self._begin_step()

    def _is_better(self, target: Path, draft: Path) -> bool:
        """Return whether a content file is to stay in place of a draft for the same object.

        The higher version is not enough.  It may be left from before the replicas were restored from a backup.
        """
        present = _header_of(target)
        new = _header_of(draft)
        if present is None or new is None:
            return present is not None
        if present.version != new.version and (committed := self._committed(object_of(target))) is not None:
            fits = [(each.is_at(committed), each.includes(committed)) for each in (present, new)]
            if fits[0] != fits[1]:
                return fits[0] > fits[1]
        return (present.version, present.is_dirty) > (new.version, new.is_dirty)


def _opened(path: Path, flags: int) -> AbstractContextManager[int]:
    """Open a file at once, and return a context that yields the descriptor and closes it."""
    return _closing(os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600))


@contextmanager
def _closing(fd: int) -> Iterator[int]:
    try:
        yield fd
    finally:
        os.close(fd)


def object_of(path: Path) -> int:
    """Return the object of a source, a draft or a target."""
    return int(path.name[:16], 16)


def _draft_of(target: Path) -> Path:
    return Path(f"{target}.new")


def _has_header(target: Path) -> bool:
    return target.suffix == ".q"


def _header_of(path: Path) -> Header | None:
    with closing(ContentFile(os.open(path, os.O_RDONLY | os.O_NOFOLLOW), object_of(path), str(path))) as contents:
        return contents.header


def _pieces(fd: int) -> Iterator[range]:
    """Yield the parts of a file that are not holes, in small pieces that begin at the start of a block."""
    end = 0
    try:
        while True:
            start = os.lseek(fd, end, os.SEEK_DATA)
            end = os.lseek(fd, start, os.SEEK_HOLE)
            yield from (range(at, min(at + _PIECE_BYTES, end)) for at in range(start, end, _PIECE_BYTES))
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise


def _copy(old: int, new: int, piece: range, shift: int) -> None:
    """Copy a piece, or share its blocks if the disk can.  btrfs needs that, since it frees no part of an extent."""
    with suppress(OSError):
        if piece:
            fcntl.ioctl(new, fcntl.FICLONERANGE, struct.pack("qQQQ", old, piece.start, len(piece), piece.start + shift))
            return
    while piece:
        written = os.pwrite(new, os.pread(old, len(piece), piece.start), piece.start + shift)
        if not written:
            raise OSError(errno.EIO, "another program has shortened a content file")
        piece = piece[written:]
