"""Plain blocks by name: the latest in memory, more in a file.  A name never changes its meaning, so nothing expires.

What comes from the file is checked against sums in memory: a wrong byte would be committed under a good name.
"""

import contextlib
import logging
import os
import tempfile
from collections import OrderedDict
from pathlib import Path
from typing import IO, Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qunfs.base.recent import remember
from qunfs.blocks.names import BLOCK_BYTES

log = logging.getLogger(__name__)

MEMORY_BYTES: Final = 32 * 1024 * 1024
DISK_BYTES: Final = 1024 * 1024 * 1024
_LOOK_BYTES: Final = 4 * 1024 * 1024
_CHARGED_MIN: Final = 4096
"""What a smaller block counts as, which bounds the memory for names."""
PLACES_MIN: Final = 16_384
_BYTES_PER_PLACE: Final = 64 * 1024
"""A larger file has more places.  They take memory, and nobody says which blocks are of removed files."""
_SUMMED_BYTES: Final = 16 * 1024
"""So much has one checksum, and is the least that is read."""
_SUM_BYTES: Final = 8
_GMAC: Final = AESGCM(os.urandom(16))
"""Three times as fast as zlib's CRC.  Its tags never leave the process, so one nonce will do."""
_NONCE: Final = bytes(12)


def _sums(data: bytes) -> bytes:
    view = memoryview(data)
    starts = range(0, len(data), _SUMMED_BYTES)
    return b"".join([_GMAC.encrypt(_NONCE, b"", view[at : at + _SUMMED_BYTES])[:_SUM_BYTES] for at in starts])


def _share_of(disk: os.statvfs_result, taken: int = 0) -> int:
    """How much the cache may have of a disk, of which it has taken some already."""
    return (taken + disk.f_bavail * disk.f_frsize) // 4


class Ring:
    """A nameless file that is written round and round.  A block that is used when its turn is near moves ahead."""

    def __init__(self, file: IO[bytes], capacity: int) -> None:
        self._file, self._capacity = file, capacity
        self._places: OrderedDict[bytes, tuple[int, int, bytes]] = OrderedDict()
        """Start, length and checksums, oldest first.  Starts count on from round to round."""
        self._head = 0

    def __contains__(self, name: bytes) -> bool:
        return name in self._places

    def get(self, name: bytes) -> bytes | None:
        if name not in self._places:
            return None
        start, length, _ = self._places[name]
        plain = self._read(name, 0, length)
        if plain is not None and self._is_due(start):
            del self._places[name]
            self.add(name, plain)
        return plain

    def part(self, name: bytes, begin: int, end: int) -> bytes | None:
        """None also for a block that has to move ahead."""
        if name not in self._places:
            return None
        return None if self._is_due(self._places[name][0]) else self._read(name, begin, end)

    def _is_due(self, start: int) -> bool:
        return self._head - start > self._capacity * 3 // 4

    def _read(self, name: bytes, begin: int, end: int) -> bytes | None:
        start, length, sums = self._places[name]
        first, last = begin // _SUMMED_BYTES, -(-end // _SUMMED_BYTES)
        at = first * _SUMMED_BYTES
        count = max(0, min(last * _SUMMED_BYTES, length) - at)
        with contextlib.suppress(OSError):
            plain = os.pread(self._file.fileno(), count, start % self._capacity + at)
            if _sums(plain) == sums[first * _SUM_BYTES : last * _SUM_BYTES]:
                return plain[begin - at : end - at]
            log.warning("the disk of the contents folder has changed a cached block, which is fetched again: check it")
        del self._places[name]
        return None

    def add(self, name: bytes, plain: bytes) -> None:
        room = max(len(plain), _CHARGED_MIN)
        if self._head < self._capacity and self._head // _LOOK_BYTES < (self._head + room) // _LOOK_BYTES:
            self._keep_to_share()
        if name in self._places or room > self._capacity:
            return
        left = self._capacity - self._head % self._capacity
        start = self._head if room <= left else self._head + left
        self._head = start + room
        while self._places and next(iter(self._places.values()))[0] < self._head - self._capacity:
            self._places.popitem(last=False)
        if len(self._places) >= max(PLACES_MIN, self._capacity // _BYTES_PER_PLACE):
            self._places.popitem(last=False)
        with contextlib.suppress(OSError):  # a full disk costs speed and nothing else
            if os.pwrite(self._file.fileno(), plain, start % self._capacity) == len(plain):
                self._places[name] = (start, len(plain), _sums(plain))

    def _keep_to_share(self) -> None:
        """While the file grows: the disk may have filled since, and what is left may be a replica's reserve."""
        with contextlib.suppress(OSError):
            share = _share_of(os.fstatvfs(self._file.fileno()), self._head)
            self._capacity = min(self._capacity, max(self._head, share))

    def close(self) -> None:
        self._file.close()


class BlockCache:
    """Takes at most a quarter of what is free in ``folder``; without one it has only its memory."""

    def __init__(
        self, folder: Path | None = None, disk_bytes: int = DISK_BYTES, memory_bytes: int = MEMORY_BYTES
    ) -> None:
        self._recent: OrderedDict[bytes, bytes] = OrderedDict()
        self._room = memory_bytes
        self._passed: OrderedDict[bytes, None] = OrderedDict()
        self._passed_max = (disk_bytes + memory_bytes) // BLOCK_BYTES
        self._ring: Ring | None = None
        if folder is not None:
            with contextlib.suppress(OSError):
                capacity = min(disk_bytes, _share_of(os.statvfs(folder)))
                self._ring = Ring(tempfile.TemporaryFile(dir=folder), capacity)  # noqa: SIM115 - until close

    def __contains__(self, name: bytes) -> bool:
        return name in self._recent or (self._ring is not None and name in self._ring)

    def get(self, name: bytes) -> bytes | None:
        plain = self._recent.get(name)
        if plain is not None:
            self._recent.move_to_end(name)
        elif self._ring is not None and (plain := self._ring.get(name)) is not None:
            self.add(name, plain)
        return plain

    def part(self, name: bytes, start: int, end: int) -> bytes | None:
        """A range straight from the file, which pushes nothing out of memory.  None if it takes :meth:`get`."""
        return None if self._ring is None or name in self._recent else self._ring.part(name, start, end)

    def add(self, name: bytes, plain: bytes) -> None:
        if name in self._recent:
            return
        self._recent[name] = plain
        self._room -= max(len(plain), _CHARGED_MIN)
        while self._room < 0:
            name, plain = self._recent.popitem(last=False)
            self._room += max(len(plain), _CHARGED_MIN)
            if self._ring is not None:
                self._ring.add(name, plain)

    def let_go(self, name: bytes) -> None:
        """A stream has passed a block.  It stays only the second time, or one backup would push out all else."""
        if name in self._passed or name not in self._recent:
            return
        self._room += max(len(self._recent.pop(name)), _CHARGED_MIN)
        remember(self._passed, name, None, self._passed_max)

    def close(self) -> None:
        if self._ring is not None:
            self._ring.close()
