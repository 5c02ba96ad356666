"""A cache of decrypted blocks, with the most recently used in memory and more in a file.

A block's name is a hash, so entries never become stale.  Data read from the file is verified against checksums in
memory, because a corrupted byte could otherwise be committed as part of a new, valid block.
"""

import contextlib
import logging
import os
import tempfile
from collections import OrderedDict
from pathlib import Path
from typing import IO, Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qunfs.bounded_dict import BoundedDict
from qunfs.net.blocks.names import BLOCK_BYTES

log = logging.getLogger(__name__)

MEMORY_BYTES: Final = 32 * 1024 * 1024
DISK_BYTES: Final = 1024 * 1024 * 1024
_RECHECK_BYTES: Final = 4 * 1024 * 1024
"""Growth of the cache file after which the disk's free space is checked again."""
_CHARGED_MIN: Final = 4096
"""Minimum size that a block counts as against the cache's limit.  This bounds the memory for small blocks' names."""
PLACES_MIN: Final = 16_384
"""Number of blocks that the cache file's index may hold however small the file is."""
_BYTES_PER_ENTRY: Final = 64 * 1024
"""Bytes of cache file per index entry.  Entries are limited, as they use memory even for blocks of removed files."""
_CHUNK_BYTES: Final = 16 * 1024
"""Bytes covered by one checksum, and therefore the smallest unit that is read from the file."""
_SUM_BYTES: Final = 8
_GMAC: Final = AESGCM(os.urandom(16))
"""GMAC as a checksum, three times as fast as zlib's CRC.  Tags never leave the process, so one nonce is enough."""
_NONCE: Final = bytes(12)


def _checksums(data: bytes) -> bytes:
    """Return the concatenated checksums of each ``_CHUNK_BYTES`` of ``data``."""
    view = memoryview(data)
    starts = range(0, len(data), _CHUNK_BYTES)
    return b"".join([_GMAC.encrypt(_NONCE, b"", view[at : at + _CHUNK_BYTES])[:_SUM_BYTES] for at in starts])


def _share_of(disk: os.statvfs_result, taken: int = 0) -> int:
    """Return the cache's size limit on a disk: a quarter of the free space, counting ``taken`` bytes as free."""
    return (taken + disk.f_bavail * disk.f_frsize) // 4


class CacheRingFile:
    """A circular buffer of blocks in a temporary file.

    A block that is read shortly before it would be overwritten is written again at the head.
    """

    def __init__(self, file: IO[bytes], capacity: int) -> None:
        self._file = file
        self._capacity = capacity
        self._entries: OrderedDict[bytes, tuple[int, int, bytes]] = OrderedDict()
        """Map from name to start, length and checksums, oldest first.  Starts keep growing when the file wraps."""
        self._head = 0
        """The position for the next block.  It never wraps: the offset in the file is this modulo the capacity."""

    def __contains__(self, name: bytes) -> bool:
        return name in self._entries

    def get(self, name: bytes) -> bytes | None:
        if name not in self._entries:
            return None
        start, length, _ = self._entries[name]
        plain = self._read(name, 0, length)
        if plain is not None and self._is_nearly_evicted(start):
            del self._entries[name]
            self.add(name, plain)
        return plain

    def part(self, name: bytes, begin: int, end: int) -> bytes | None:
        """Return a byte range of a block, or None if it is absent, unreadable or due to be rewritten at the head."""
        if name not in self._entries or self._is_nearly_evicted(self._entries[name][0]):
            return None
        return self._read(name, begin, end)

    def _is_nearly_evicted(self, start: int) -> bool:
        """Return whether the block at ``start`` is in the quarter of the buffer that is overwritten next."""
        return self._head - start > self._capacity * 3 // 4

    def _read(self, name: bytes, begin: int, end: int) -> bytes | None:
        start, length, sums = self._entries[name]
        first = begin // _CHUNK_BYTES
        last = -(-end // _CHUNK_BYTES)
        at = first * _CHUNK_BYTES
        count = max(0, min(last * _CHUNK_BYTES, length) - at)
        with contextlib.suppress(OSError):
            plain = os.pread(self._file.fileno(), count, start % self._capacity + at)
            if _checksums(plain) == sums[first * _SUM_BYTES : last * _SUM_BYTES]:
                return plain[begin - at : end - at]
            log.warning("a cached block in the contents folder is corrupt and will be fetched again: check that disk")
        del self._entries[name]
        return None

    def add(self, name: bytes, plain: bytes) -> None:
        """Write a block at the head, and forget the blocks that it overwrites."""
        charged = max(len(plain), _CHARGED_MIN)
        is_growing = self._head < self._capacity
        if is_growing and self._head // _RECHECK_BYTES < (self._head + charged) // _RECHECK_BYTES:
            self._shrink_to_share()
        if name in self._entries or charged > self._capacity:
            return
        # A block is never split, so wrap around early if it does not fit before the end of the file.
        left = self._capacity - self._head % self._capacity
        start = self._head if charged <= left else self._head + left
        self._head = start + charged
        while self._entries and next(iter(self._entries.values()))[0] < self._head - self._capacity:
            self._entries.popitem(last=False)
        if len(self._entries) >= max(PLACES_MIN, self._capacity // _BYTES_PER_ENTRY):
            self._entries.popitem(last=False)
        with contextlib.suppress(OSError):  # A full disk only makes the cache less effective.
            if os.pwrite(self._file.fileno(), plain, start % self._capacity) == len(plain):
                self._entries[name] = (start, len(plain), _checksums(plain))

    def _shrink_to_share(self) -> None:
        """Reduce the capacity of the still growing file to its share of the disk's current free space.

        The disk may have filled since the cache was opened, and the remaining space may be a replica's reserve.
        """
        with contextlib.suppress(OSError):
            share = _share_of(os.fstatvfs(self._file.fileno()), self._head)
            self._capacity = min(self._capacity, max(self._head, share))

    def close(self) -> None:
        self._file.close()


class BlockCache:
    """An LRU cache of blocks in memory that spills to a file in ``folder``, if one is given.

    The file uses at most a quarter of the free disk space.
    """

    def __init__(
        self, folder: Path | None = None, disk_bytes: int = DISK_BYTES, memory_bytes: int = MEMORY_BYTES
    ) -> None:
        self._recent: OrderedDict[bytes, bytes] = OrderedDict()
        self._memory_left = memory_bytes
        self._streamed: BoundedDict[bytes, None] = BoundedDict((disk_bytes + memory_bytes) // BLOCK_BYTES)
        """The blocks that :meth:`let_go` has recently dropped.  One that is read again stays in memory."""
        self._ring: CacheRingFile | None = None
        if folder is not None:
            with contextlib.suppress(OSError):
                capacity = min(disk_bytes, _share_of(os.statvfs(folder)))
                self._ring = CacheRingFile(tempfile.TemporaryFile(dir=folder), capacity)  # noqa: SIM115 - see close()

    def __contains__(self, name: bytes) -> bool:
        return name in self._recent or (self._ring is not None and name in self._ring)

    def get(self, name: bytes) -> bytes | None:
        plain = self._recent.get(name)
        if plain is not None:
            self._recent.move_to_end(name)
        elif self._ring is not None:
            plain = self._ring.get(name)
            if plain is not None:
                self.add(name, plain)
        return plain

    def part(self, name: bytes, start: int, end: int) -> bytes | None:
        """Return a byte range of a block straight from the cache file, without evicting anything from memory.

        Return None if the caller must use :meth:`get` instead.
        """
        if self._ring is None or name in self._recent:
            return None
        return self._ring.part(name, start, end)

    def add(self, name: bytes, plain: bytes) -> None:
        if name in self._recent:
            return
        self._recent[name] = plain
        self._memory_left -= max(len(plain), _CHARGED_MIN)
        while self._memory_left < 0:
            name, plain = self._recent.popitem(last=False)
            self._memory_left += max(len(plain), _CHARGED_MIN)
            if self._ring is not None:
                self._ring.add(name, plain)

    def let_go(self, name: bytes) -> None:
        """Drop a block from memory after a sequential read has passed it, unless this has recently happened before.

        Otherwise a single backup would evict everything else.
        """
        if name in self._streamed or name not in self._recent:
            return
        self._memory_left += max(len(self._recent.pop(name)), _CHARGED_MIN)
        self._streamed.put(name, None)

    def close(self) -> None:
        if self._ring is not None:
            self._ring.close()
