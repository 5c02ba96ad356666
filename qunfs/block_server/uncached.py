"""Reading past the kernel's cache.

Most large files pass once, and a server is asked for only some of the blocks that it has of them.  The kernel would
read the others too, and give all of them pages that the replica's data had.
"""

import fcntl
import mmap
import os
from collections import OrderedDict
from typing import Final

from qunfs.base.recent import remember

_REMEMBERED: Final = 4096
"""Places: a gigabyte of full blocks."""


class Uncached:
    """For places and lengths of whole pages, up to ``bytes_max``."""

    def __init__(self, bytes_max: int) -> None:
        self._buffer = memoryview(mmap.mmap(-1, bytes_max, mmap.MAP_PRIVATE))  # aligned, as O_DIRECT wants it
        self._seen: OrderedDict[int, None] = OrderedDict()

    def is_new(self, place: int) -> bool:
        """Whether it has not been asked for lately.  What is asked for twice is worth caching."""
        is_new = place not in self._seen
        remember(self._seen, place, None, _REMEMBERED)
        return is_new

    def read(self, file: int, at: int, length: int) -> memoryview:
        """Good until the next call.  Raises OSError, also where the file system has only ordinary reads."""
        try:
            fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT)
            return self._buffer[: os.preadv(file, [self._buffer[:length]], at)]
        finally:
            fcntl.fcntl(file, fcntl.F_SETFL, 0)
