"""The blocks themselves: records one behind the other, in numbered segment files.

Each record begins on a page of its own.  So a torn write cannot reach an older record, and a deleted one becomes a hole
in its file: room comes back without anything being copied, on a full disk too.  A *place* counts bytes through all
segments.  Headers are checked with a secret, so that nothing inside a client's block can pass for a record.
"""

import contextlib
import ctypes
import errno
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from blake3 import blake3

from qunfs.base.paths import sync_directory
from qunfs.block_server.uncached import Uncached
from qunfs.blocks.names import BLOCK_BYTES, SEALED_BYTES_MAX, name_of
from qunfs.protocol.model.errors import StorageError

PAGE_BYTES: Final = 4096
SEGMENT_BYTES: Final = 64 << 20
SEGMENTS: Final = "[0-9a-f]" * 8
SUFFIX: Final = ".segment"
_FIELDS: Final = Struct(">32sII")
"""Name, size and owner."""
_CHECK_BYTES: Final = 8
HEADER_BYTES: Final = _FIELDS.size + _CHECK_BYTES
_SMALL_BYTES: Final = 32 << 10
_AHEAD_BYTES: Final = 512 << 10
_STRIDE_BYTES: Final = 2 << 20
_SYNC_FILE_RANGE_WRITE: Final = 2
_OPEN_MAX: Final = 128
_PASSING: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EACCES, errno.EPERM, errno.EROFS)
"""Errors that say nothing of a block."""
_PUNCH_HOLE: Final = 3
"""FALLOC_FL_PUNCH_HOLE with FALLOC_FL_KEEP_SIZE (fallocate(2))."""
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class Record(NamedTuple):
    """Where a block is, how long, and whose quota it counts against."""

    name: bytes
    place: int
    size: int
    owner: int


def footprint(size: int) -> int:
    """What a block takes on the disk."""
    return -(-(HEADER_BYTES + size) // PAGE_BYTES) * PAGE_BYTES


class Log:
    """Methods raise OSError when the disk refuses, and StorageError when it may have lost what it took."""

    def __init__(self, directory: Path, secret: bytes, durable: bool) -> None:
        self._directory, self._secret, self._durable = directory, secret, durable
        self._files: dict[int, int] = {}
        self._unsynced: set[int] = set()
        self._streamed: list[tuple[int, int]] = []
        """File and start of the strides of large files that the next sync covers."""
        self._adopted: set[int] = set()
        self._has_new_file = True
        self._zeros_end = 0
        self._uncached = Uncached(footprint(SEALED_BYTES_MAX))
        self.end = 0
        """The place behind the last record."""

    def recover(self, start: int) -> Iterator[Record]:
        """The sound records from a place on; the log goes on behind the last."""
        self.end = start
        for segment in sorted(int(path.stem, 16) for path in self._directory.glob(SEGMENTS + SUFFIX)):
            if segment >= start // SEGMENT_BYTES:
                self.adopt(segment)
                self.sync()
                yield from self._scan(segment, max(0, start - segment * SEGMENT_BYTES))

    def adopt(self, segment: int) -> None:
        """Have the next sync cover what an earlier process wrote there: it may have left that to the kernel."""
        if segment not in self._adopted:
            self._unsynced.add(self._file(segment))
            self._adopted.add(segment)

    def append(self, name: bytes, block: bytes | memoryview, owner: int) -> Record:
        """Write one more record."""
        length, left = footprint(len(block)), SEGMENT_BYTES - self.end % SEGMENT_BYTES
        record = Record(name, self.end if length <= left else self.end + left, len(block), owner)
        self.write(record, block)
        before, self.end = self.end, record.place + length
        if self._durable and length <= _SMALL_BYTES and self.end >= self._zeros_end:
            self._write_zeros()
        elif self._durable and before // _STRIDE_BYTES < self.end // _STRIDE_BYTES:
            self._start_writing(before, is_stream=length > BLOCK_BYTES)
        return record

    def write(self, record: Record, block: bytes | memoryview) -> None:
        """Write a record at its place."""
        segment, at = divmod(record.place, SEGMENT_BYTES)
        fields, length = _FIELDS.pack(record.name, record.size, record.owner), footprint(record.size)
        file = self._file(segment, os.O_CREAT)
        self._unsynced.add(file)
        padding = bytes(length - HEADER_BYTES - record.size)
        if os.pwritev(file, (fields + self._check(fields), block, padding), at) < length:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def read(self, record: Record) -> bytes | None:
        """A block; None when it is damaged."""
        segment, at = divmod(record.place, SEGMENT_BYTES)
        try:
            block = os.pread(self._file(segment), record.size, at + HEADER_BYTES)
        except OSError as error:
            if error.errno in _PASSING:
                raise
            return None
        return block if name_of(block) == record.name else None

    def is_erased(self, record: Record) -> bool:
        """Return whether a record's header is gone."""
        segment, at = divmod(record.place, SEGMENT_BYTES)
        try:
            return self._record(os.pread(self._file(segment), HEADER_BYTES, at), record.place) is None
        except FileNotFoundError:
            return True

    def length(self, segment: int) -> int:
        """Return the size of a segment's file by its name.  One that was removed behind our back is closed."""
        try:
            return self._path(segment).stat().st_size
        except FileNotFoundError:
            self._close(segment)
            return 0

    def serve(self, record: Record) -> bytes | None:
        """The same for a client.  Without syncs a block is most likely in the cache, and not yet on the disk."""
        length = footprint(record.size)
        if self._durable and length > BLOCK_BYTES and self._uncached.is_new(record.place):
            segment, at = divmod(record.place, SEGMENT_BYTES)
            with contextlib.suppress(OSError):  # the ordinary read knows what that means
                whole = self._uncached.read(self._file(segment), at, length)
                block = bytes(whole[HEADER_BYTES : HEADER_BYTES + record.size])
                if name_of(block) == record.name:
                    return block
                os.posix_fadvise(self._file(segment), 0, 0, os.POSIX_FADV_DONTNEED)  # a good copy there hides it
        return self.read(record)

    def erase(self, records: Iterable[Record]) -> None:
        """Give the room of records back, where the file system can make holes."""
        for record in records:
            segment, at = divmod(record.place, SEGMENT_BYTES)
            with contextlib.suppress(FileNotFoundError):
                self._unsynced.add(file := self._file(segment))
                _punch(file, at, footprint(record.size))
        self.sync()

    def remove(self, segment: int) -> None:
        """Remove a segment that has no records any more."""
        self._close(segment)
        self._path(segment).unlink(missing_ok=True)

    def sync(self) -> None:
        """Have all that was written survive a power cut, if the log is to be durable."""
        try:
            for file in self._unsynced if self._durable else ():
                os.fdatasync(file)
            if self._has_new_file and self._durable:
                sync_directory(self._directory)
        except OSError as error:  # a second try would succeed without having written anything
            raise StorageError(f"cannot sync {self._directory} ({error.strerror}): check the disk") from error
        self._unsynced.clear()
        self._has_new_file = False
        while self._streamed:  # or large files would push the replica's data out of memory
            os.posix_fadvise(*self._streamed.pop(), _STRIDE_BYTES, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        """Let go of all files."""
        while self._files:
            os.close(self._files.popitem()[1])

    def _scan(self, segment: int, at: int) -> Iterator[Record]:
        """Damage is stepped over page by page: what lies behind it may have been acknowledged."""
        file = self._file(segment)
        os.posix_fadvise(file, at, 0, os.POSIX_FADV_DONTNEED)  # after a failed sync, memory has what the disk lacks
        while header := os.pread(file, HEADER_BYTES, at):
            record = self._record(header, segment * SEGMENT_BYTES + at)
            if record is None or self.read(record) is None:
                at += PAGE_BYTES
                continue
            at += footprint(record.size)
            self.end = segment * SEGMENT_BYTES + at
            yield record

    def _record(self, header: bytes, place: int) -> Record | None:
        if header[_FIELDS.size :] != self._check(header[: _FIELDS.size]):
            return None
        name, size, owner = _FIELDS.unpack_from(header)
        return Record(name, place, size, owner)

    def _write_zeros(self) -> None:
        """Syncing what was written over zeros changes no metadata, which makes small puts much cheaper."""
        segment, at = divmod(self.end, SEGMENT_BYTES)
        pages = min(_AHEAD_BYTES, SEGMENT_BYTES - at) // PAGE_BYTES
        self._zeros_end = self.end + pages * PAGE_BYTES
        with contextlib.suppress(OSError):
            os.pwrite(self._file(segment), bytes(pages * PAGE_BYTES), at)

    def _start_writing(self, place: int, is_stream: bool) -> None:
        """Let the disk work on the stride around a place while more blocks come in."""
        segment, at = divmod(place - place % _STRIDE_BYTES, SEGMENT_BYTES)
        if segment not in self._files:  # the last one, which may have been removed
            return
        span = ctypes.c_int64(at), ctypes.c_int64(_STRIDE_BYTES)
        _LIBC.sync_file_range(self._file(segment), *span, _SYNC_FILE_RANGE_WRITE)
        if is_stream:
            self._streamed.append((self._file(segment), at))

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


def _punch(file: int, at: int, length: int) -> None:
    fallocate = getattr(_LIBC, "fallocate64", _LIBC.fallocate)
    failed = fallocate(file, _PUNCH_HOLE, ctypes.c_int64(at), ctypes.c_int64(length))
    if failed and (code := ctypes.get_errno()) != errno.EOPNOTSUPP:
        raise OSError(code, os.strerror(code))
