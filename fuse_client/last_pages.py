"""Keep the kernel from wiping the bytes that a write adds to a mapped file's last page.

From Linux 6.17 on, writing back a dirty mmap page zeroes it beyond the kernel's size of the file.  A buffered write
puts its bytes there and unlocks the page, but raises the size only after the reply.  So a write-back in between, which
any ``close`` starts, wipes them.  There are three defenses.

1. Before a write call copies anything, the mount drops the last page if it may be cached (``before_call``).  A clean
   page is not written back.  This suffices unless another thread stores into the page during the call.
2. Then a write-back shows, by where it ends, that the kernel had the old size.  If the WRITE's bytes have arrived, the
   mount drops the page again, and until it is gone, restores them in what is written back (``write_back``).
3. If they were wiped before the mount got them, the WRITE fails with EINTR, on which most programs repeat the call.
   If the write-back arrives only after the WRITE, the next ``fsync`` or ``close`` fails.

A wiped WRITE looks like a write of zeros, and no request shows whether a kernel wipes.  So only the version exempts
a kernel, and a program that adds only zeros in this race can get the errors of step 3 although nothing was wiped.  The
kernel's fix keeps the page locked until the size has risen, which leaves only the EINTR.
"""

import errno
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from mmap import PAGESIZE
from typing import Final

import trio

from qunfs.client.vfs.cheap_lock import may_give_up
from qunfs.fuse_client.binding import KERNEL_RELEASE
from qunfs.fuse_client.binding.handlers import Answer, Write, current
from qunfs.fuse_client.binding.notifications import drop_pages, to_kernel

MAY_WIPE: Final = KERNEL_RELEASE >= (6, 17)
_LOST: Final = "the kernel may have wiped a write to the last page of a mapped file"

type _Writer = Callable[[Write], Answer[int]]


class LastPage:
    """The incomplete last page of an open file that can be mapped for writing."""

    def __init__(self, obj: int) -> None:
        self._object = obj
        self.is_cached = False
        """True if the kernel may have the page.  The mount then learns when a write call begins."""
        self._sightings = 0
        """The number of requests that have shown that the kernel may have it."""
        self._written_back = 0
        """The size that the latest write-back has shown, if that came after the current write call began."""
        self._old_size = 0
        """The size before the latest write."""
        self._added_at = 0
        self._added = b""
        """What that write has put into the page beyond that size."""
        self._wiped: Final[list[dict[int, int]]] = []
        """For each drop in progress, the bytes that the page may have lost, by offset."""

    def note_cached(self, is_cached: bool) -> None:
        current.cached_ends[self._object % len(current.cached_ends)] += is_cached - self.is_cached
        self.is_cached = is_cached
        self._sightings += is_cached

    async def before_call(self, size: int | None) -> None:
        """Drop the page, given a lower bound on the kernel's size.  With None, only record that a call begins."""
        if self.is_cached and size is not None:
            sightings = self._sightings
            with may_give_up():
                await to_kernel.send(drop_pages(self._object, size - size % PAGESIZE))
            if self._sightings == sightings:
                self.note_cached(False)
        self._written_back = 0

    async def write(self, request: Write, write: _Writer, size: int) -> int:
        """Pass on a buffered WRITE to a file of this size, or raise EINTR if it may have been wiped."""
        if room := -size % PAGESIZE:
            self._old_size = size
            self._added_at = max(size, request.offset)
            self._added = request.data[self._added_at - request.offset : max(size + room - request.offset, 0)]
            if self._may_be_lost():
                raise OSError(errno.EINTR, _LOST)
        return await write(request)

    async def write_back(self, request: Write, write: _Writer, size: float) -> int:
        """Pass on a mapped WRITE to a file of this size, and then raise EIO if it shows that a write may be lost."""
        end = request.offset + len(request.data)
        for wiped in self._wiped:
            restored = bytes(byte or wiped.get(at, 0) for at, byte in enumerate(request.data, request.offset))
            request = replace(request, data=restored)
        if end % PAGESIZE:
            self.note_cached(True)
            self._written_back = end
        if not end == self._old_size < size:
            return await write(request)
        self._wiped.append(dict(enumerate(self._added, self._added_at)))
        trio.lowlevel.spawn_system_task(self._drop_wiped, end, self._wiped[-1])
        may_be_lost = self._may_be_lost()
        written = await write(request)
        if may_be_lost:
            raise OSError(errno.EIO, _LOST)
        return written

    async def _drop_wiped(self, size: int, wiped: dict[int, int]) -> None:
        with suppress(OSError, RuntimeError):  # The process is out of descriptors or threads.
            await to_kernel.send(drop_pages(self._object, size, -size % PAGESIZE))
        self._wiped.remove(wiped)

    def _may_be_lost(self) -> bool:
        return self._written_back == self._old_size and set(self._added) == {0}
