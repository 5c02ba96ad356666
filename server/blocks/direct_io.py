"""Read with O_DIRECT, bypassing the kernel's page cache.

Most large files are read only once, and each server is asked for only some of the blocks that it stores of them.  With
ordinary reads, the kernel would read ahead the other blocks too, and evict the replica's data to cache them all.
"""

import fcntl
import mmap
import os
from typing import Final

from qunfs.bounded_dict import BoundedDict

_REMEMBERED: Final = 4096
"""Number of recently read log positions to remember, which corresponds to a gigabyte of full blocks."""


class DirectReader:
    """An O_DIRECT reader for page-aligned offsets and lengths of up to ``bytes_max``."""

    def __init__(self, bytes_max: int) -> None:
        self._buffer = memoryview(mmap.mmap(-1, bytes_max, mmap.MAP_PRIVATE))  # O_DIRECT needs an aligned buffer.
        self._seen: BoundedDict[int, None] = BoundedDict(_REMEMBERED)

    def is_new(self, place: int) -> bool:
        """Record a read of a log position, and return True unless it was read recently and so is worth caching."""
        is_new = place not in self._seen
        self._seen.put(place, None)
        return is_new

    def read(self, file: int, at: int, length: int) -> memoryview:
        """Read a range of a file into a buffer that is valid until the next call.

        Raises OSError on failure, including when the file system does not support O_DIRECT.
        """
        try:
            fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT)
            return self._buffer[: os.preadv(file, [self._buffer[:length]], at)]
        finally:
            fcntl.fcntl(file, fcntl.F_SETFL, 0)
