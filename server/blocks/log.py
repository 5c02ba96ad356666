"""The append-only log that holds the blocks, as records in numbered segment files.

Each record starts on a page boundary.  So a torn write cannot damage an older record, and a deleted record becomes a
hole in its file: space is reclaimed without copying, even on a full disk.  A *place* is a byte position counted across
all segments.  Headers carry a keyed checksum, so that data inside a client's block cannot be mistaken for a record.

btrfs frees an extent only when all of it is unused.  So there each record is allocated as an extent of its own, and a
segment that was written otherwise is copied once it has holes.
"""

import contextlib
import errno
import os
from collections.abc import Collection, Iterator
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from blake3 import blake3

from qunfs.base import libc, lookups
from qunfs.base.paths import sync_directory
from qunfs.net.blocks.names import BLOCK_BYTES, SEALED_BYTES_MAX, name_of
from qunfs.protocol.model.errors import StorageError
from qunfs.server.blocks.direct_io import DirectReader
from qunfs.server.extents import is_on_btrfs

PAGE_BYTES: Final = 4096
SEGMENT_BYTES: Final = 64 << 20
SEGMENTS: Final = "[0-9a-f]" * 8
"""Glob pattern for a segment file's name without its suffix: the segment's number in hexadecimal."""
SUFFIX: Final = ".segment"
_FIELDS: Final = Struct(">32sII")
"""The fields of a record header: the block's name, size and owner."""
_CHECK_BYTES: Final = 8
HEADER_BYTES: Final = _FIELDS.size + _CHECK_BYTES
_SMALL_BYTES: Final = 32 << 10
"""Size up to which a record counts as small, and has ``_AHEAD_BYTES`` of zeros written after it."""
_AHEAD_BYTES: Final = 512 << 10
_STRIDE_BYTES: Final = 2 << 20
"""Size of the ranges of the log whose writeback is started before the next sync."""
_SYNC_FILE_RANGE_WRITE: Final = 2
_OPEN_MAX: Final = 128
_TRANSIENT_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EACCES, errno.EPERM, errno.EROFS)
"""Errors from a read that do not indicate a damaged block."""
_PUNCH_HOLE: Final = 3
"""FALLOC_FL_PUNCH_HOLE with FALLOC_FL_KEEP_SIZE (fallocate(2))."""
_SEPARATE: Final = "user.qunfs.separate"
"""The extended attribute of a segment file whose records each have their own extent.

Its value is the file's inode number.  A copy of the file may inherit the attribute without the layout, but then the
number does not match.
"""
_DRAFT: Final = "segment.new"
_COPY_SHARE: Final = 16
"""A segment is worth copying once one part in this many has been deleted."""


class Record(NamedTuple):
    """A block's name, position in the log and size, and the client whose quota it counts against."""

    name: bytes
    place: int
    size: int
    owner: int


def footprint(size: int) -> int:
    """Return the disk space that a block of this size takes, including its header and padding."""
    return -(-(HEADER_BYTES + size) // PAGE_BYTES) * PAGE_BYTES


class Log:
    """The segment files of one block server.

    Methods raise OSError if a disk operation fails, and StorageError if written data may have been lost.
    """

    def __init__(self, directory: Path, secret: bytes, durable: bool) -> None:
        self._directory = directory
        self._secret = secret
        self._durable = durable
        self._files: dict[int, int] = {}
        self._unsynced: set[int] = set()
        self._streamed: list[tuple[int, int]] = []
        """Descriptor and offset of each range of bulk data to evict from the page cache after the next sync."""
        self._adopted: set[int] = set()
        self._has_new_file = True
        self._zeros_end = 0
        self._uncached = DirectReader(footprint(SEALED_BYTES_MAX))
        self._is_on_btrfs = is_on_btrfs(directory)
        self._to_copy: dict[int, int] = {}
        """Map from each segment whose holes may still take space to the bytes that its copy needs."""
        self.end = 0
        """Log position just after the last record."""

    def recover(self, start: int) -> Iterator[Record | None]:
        """Yield the intact records from position ``start`` on, and set :attr:`end`.

        Yield None for a gap: unreadable pages that a later record follows, and that are thus not just a torn end.
        """
        self.end = start
        (self._directory / _DRAFT).unlink(missing_ok=True)
        for segment in sorted(int(path.stem, 16) for path in lookups.glob(self._directory, SEGMENTS + SUFFIX)):
            self._plan_copy(segment)
            if segment >= start // SEGMENT_BYTES:
                self.adopt(segment)
                self.sync()
                yield from self._scan(segment, max(0, start - segment * SEGMENT_BYTES))

    def adopt(self, segment: int) -> None:
        """Include a segment in the next sync, once, because an earlier process may have left unsynced writes in it."""
        if segment not in self._adopted:
            self._unsynced.add(self._file(segment))
            self._adopted.add(segment)

    def append(self, name: bytes, block: bytes | memoryview, owner: int) -> Record:
        """Append a block to the log without syncing, and return its record."""
        length = footprint(len(block))
        left = SEGMENT_BYTES - self.end % SEGMENT_BYTES
        record = Record(name, self.end if length <= left else self.end + left, len(block), owner)
        self.write(record, block)
        before = self.end
        self.end = record.place + length
        if self._durable and length <= _SMALL_BYTES and self.end >= self._zeros_end and not self._is_on_btrfs:
            self._write_zeros()
        elif self._durable and before // _STRIDE_BYTES < self.end // _STRIDE_BYTES:
            self._start_writing(before, is_stream=length > BLOCK_BYTES)
        return record

    def write(self, record: Record, block: bytes | memoryview) -> None:
        """Write a block and its header at the position that ``record`` gives."""
        segment, at = divmod(record.place, SEGMENT_BYTES)
        fields = _FIELDS.pack(record.name, record.size, record.owner)
        length = footprint(record.size)
        file = self._file(segment, os.O_CREAT)
        self._unsynced.add(file)
        if self._is_on_btrfs:
            if not os.fstat(file).st_size:
                _mark_separate(file)
            os.posix_fallocate(file, at, length)
        padding = bytes(length - HEADER_BYTES - record.size)
        if os.pwritev(file, (fields + self._check(fields), block, padding), at) < length:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def read(self, record: Record) -> bytes | None:
        """Return a record's block, or None if it is damaged."""
        segment, at = divmod(record.place, SEGMENT_BYTES)
        try:
            block = os.pread(self._file(segment), record.size, at + HEADER_BYTES)
        except OSError as error:
            if error.errno in _TRANSIENT_ERRORS:
                raise
            return None
        return block if name_of(block) == record.name else None

    def is_sound(self, record: Record) -> bool:
        """Return whether a record's block is intact on the disk.  The page cache neither hides damage nor fills up."""
        self._evict(record)
        block = self.read(record)
        self._evict(record)
        return block is not None

    def is_erased(self, record: Record) -> bool:
        """Return whether a record no longer has a valid header on disk."""
        segment, at = divmod(record.place, SEGMENT_BYTES)
        try:
            return self._record(os.pread(self._file(segment), HEADER_BYTES, at), record.place) is None
        except FileNotFoundError:
            return True

    def length(self, segment: int) -> int:
        """Return the size of a segment's file, or 0 if it has been deleted, in which case close its descriptor."""
        try:
            return self._path(segment).stat().st_size
        except FileNotFoundError:
            self._close(segment)
            return 0

    def serve(self, record: Record) -> bytes | None:
        """Read a block for a client like :meth:`read`, but bypass the page cache for a full block not read recently.

        A log that is not durable never bypasses the cache, because its blocks are probably there and not yet on disk.
        """
        length = footprint(record.size)
        if self._durable and length > BLOCK_BYTES and self._uncached.is_new(record.place):
            segment, at = divmod(record.place, SEGMENT_BYTES)
            with contextlib.suppress(OSError):  # Fall back to the ordinary read, which classifies the error.
                whole = self._uncached.read(self._file(segment), at, length)
                block = bytes(whole[HEADER_BYTES : HEADER_BYTES + record.size])
                if name_of(block) == record.name:
                    return block
                # The copy on disk is damaged.  Drop the cached pages, or a good copy there would hide that.
                os.posix_fadvise(self._file(segment), 0, 0, os.POSIX_FADV_DONTNEED)
        return self.read(record)

    def erase(self, records: Collection[Record]) -> None:
        """Free the disk space of records by punching holes, if the file system supports that."""
        for record in records:
            segment, at = divmod(record.place, SEGMENT_BYTES)
            with contextlib.suppress(FileNotFoundError):
                file = self._file(segment)
                self._unsynced.add(file)
                _punch(file, at, footprint(record.size))
        self.sync()
        for segment in {record.place // SEGMENT_BYTES for record in records}:
            self._plan_copy(segment)

    def next_copy_bytes(self) -> int | None:
        """Return the disk space that :meth:`copy_next` needs, or None if it has nothing to do."""
        return min(self._to_copy.values(), default=None)

    def copy_next(self) -> None:
        """Free the space of one segment's holes, by replacing it with a copy.  After an error it is left as it is."""
        segment = min(self._to_copy, key=self._to_copy.__getitem__)
        del self._to_copy[segment]
        draft = self._directory / _DRAFT
        try:
            with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as copy:
                self._copy(segment, copy.fileno())
            self._close(segment)
            draft.replace(self._path(segment))
            self._has_new_file = True
            self.sync()
        finally:
            draft.unlink(missing_ok=True)

    def remove(self, segment: int) -> None:
        """Delete the file of a segment that has no records left."""
        self._close(segment)
        self._to_copy.pop(segment, None)
        self._path(segment).unlink(missing_ok=True)

    def sync(self) -> None:
        """Flush all writes to stable storage, unless the log was opened with ``durable=False``."""
        try:
            for file in self._unsynced if self._durable else ():
                os.fdatasync(file)
            if self._has_new_file and self._durable:
                sync_directory(self._directory)
        except OSError as error:  # This is fatal, because a second fsync would succeed without writing the lost data.
            raise StorageError(f"cannot sync {self._directory} ({error.strerror}): check the disk") from error
        self._unsynced.clear()
        self._has_new_file = False
        while self._streamed:  # Drop streamed data from the page cache, or large files would evict the replica's data.
            os.posix_fadvise(*self._streamed.pop(), _STRIDE_BYTES, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        """Close all segment files."""
        while self._files:
            os.close(self._files.popitem()[1])

    def _scan(self, segment: int, at: int) -> Iterator[Record | None]:
        """Yield a segment's intact records and gaps from offset ``at`` on.

        Damaged pages are skipped one by one, because the records after them may have been acknowledged.
        """
        file = self._file(segment)
        # Read from the disk, because after a failed sync the page cache may hold data that the disk lacks.
        os.posix_fadvise(file, at, 0, os.POSIX_FADV_DONTNEED)
        expected = at
        while header := os.pread(file, HEADER_BYTES, at):
            record = self._record(header, segment * SEGMENT_BYTES + at)
            if record is not None and at > expected:
                self.end = record.place
                yield None
            if record is None or self.read(record) is None:
                at += PAGE_BYTES
                continue
            at += footprint(record.size)
            expected = at
            self.end = segment * SEGMENT_BYTES + at
            yield record

    def _plan_copy(self, segment: int) -> None:
        """Schedule a segment for copying if btrfs may still hold the space of many of its deleted records."""
        if not self._is_on_btrfs:
            return
        with contextlib.suppress(FileNotFoundError):
            status = self._path(segment).stat()
            used = status.st_blocks * 512
            if (status.st_size - used) * _COPY_SHARE > status.st_size and not _is_separate(self._path(segment)):
                self._to_copy[segment] = used

    def _copy(self, segment: int, copy: int) -> None:
        """Copy a segment's bytes, damaged or not, with an extent for each record and holes for pages of zeros."""
        file = self._file(segment)
        at = 0
        while data := os.pread(file, PAGE_BYTES, at):
            record = self._record(data[:HEADER_BYTES], at)
            if record is not None:
                data = os.pread(file, footprint(record.size), at)
            if data != bytes(len(data)):
                os.posix_fallocate(copy, at, len(data))
                if os.pwrite(copy, data, at) < len(data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            at += len(data)
        os.ftruncate(copy, at)
        _mark_separate(copy)
        os.fsync(copy)
        os.posix_fadvise(copy, 0, 0, os.POSIX_FADV_DONTNEED)

    def _record(self, header: bytes, place: int) -> Record | None:
        if header[_FIELDS.size :] != self._check(header[: _FIELDS.size]):
            return None
        name, size, owner = _FIELDS.unpack_from(header)
        return Record(name, place, size, owner)

    def _write_zeros(self) -> None:
        """Write zeros ahead of the log's end.  Overwriting them changes no metadata, so small PUTs sync much faster."""
        segment, at = divmod(self.end, SEGMENT_BYTES)
        pages = min(_AHEAD_BYTES, SEGMENT_BYTES - at) // PAGE_BYTES
        self._zeros_end = self.end + pages * PAGE_BYTES
        with contextlib.suppress(OSError):
            os.pwrite(self._file(segment), bytes(pages * PAGE_BYTES), at)

    def _start_writing(self, place: int, is_stream: bool) -> None:
        """Start writeback of the log's range around ``place``, so that the disk works while more blocks arrive."""
        segment, at = divmod(place - place % _STRIDE_BYTES, SEGMENT_BYTES)
        if segment not in self._files:  # The previous segment may have been removed.
            return
        with contextlib.suppress(OSError):  # The next sync reports a failed write.
            libc.sync_file_range(self._file(segment), at, _STRIDE_BYTES, _SYNC_FILE_RANGE_WRITE)
        if is_stream:
            self._streamed.append((self._file(segment), at))

    def _evict(self, record: Record) -> None:
        segment, at = divmod(record.place, SEGMENT_BYTES)
        with contextlib.suppress(OSError):
            os.posix_fadvise(self._file(segment), at, footprint(record.size), os.POSIX_FADV_DONTNEED)

    def _check(self, fields: bytes) -> bytes:
        return blake3(fields, key=self._secret).digest(_CHECK_BYTES)

    def _file(self, segment: int, flags: int = 0) -> int:
        if segment not in self._files:
            if len(self._files) >= _OPEN_MAX:
                self._close(next(iter(self._files)))
            self._files[segment] = os.open(self._path(segment), os.O_RDWR | flags, 0o600)
            self._has_new_file |= bool(flags)
        return self._files[segment]

    def _close(self, segment: int) -> None:
        if segment in self._files:
            self.sync()
            os.close(self._files.pop(segment))

    def _path(self, segment: int) -> Path:
        return self._directory / f"{segment:08x}{SUFFIX}"


def _mark_separate(file: int) -> None:
    os.setxattr(file, _SEPARATE, b"%d" % os.fstat(file).st_ino)


def _is_separate(path: Path) -> bool:
    return _SEPARATE in os.listxattr(path) and os.getxattr(path, _SEPARATE) == b"%d" % path.stat().st_ino


def _punch(file: int, at: int, length: int) -> None:
    try:
        libc.fallocate(file, _PUNCH_HOLE, at, length)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
