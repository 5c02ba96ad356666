"""Keep the kernel from wiping the bytes that a write adds to a mapped file's last page.

From Linux 6.17 on, writing back a dirty mmap page zeroes it beyond the kernel's size of the file.  A buffered write
puts its bytes there and unlocks the page, but raises the size only after the reply.  So a write-back in between, which
any ``close`` starts, wipes them.  There are two defenses.

1. Before a write call copies anything, the mount drops the last page if it may be cached (``before_call``).  A clean
   page is not written back.  This suffices unless another thread stores into the page during the call.
2. Then a write-back shows, by where it ends, that the kernel had the old size.  If it comes before a WRITE that adds
   only zeros, that fails with EINTR, on which most programs repeat the call.  If it comes after the WRITE, the next
   ``fsync`` or ``close`` fails.

The mount cannot put the bytes back, because wiped ones look like zeros that the program has written or stored.  A
kernel with a fix may send the same requests, so the first such race makes the mount try the kernel out (``wipes``).
Repeated drops do so too.  A kernel that does not wipe gets no errors, and few drops.
"""

import errno
import logging
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from mmap import PAGESIZE
from pathlib import Path
from typing import Final

import trio

from qunfs.client.vfs.cheap_lock import may_give_up
from qunfs.fuse_client.binding import KERNEL_RELEASE
from qunfs.fuse_client.binding.handlers import Answer, Write, current
from qunfs.fuse_client.binding.notifications import drop_pages, to_kernel

log = logging.getLogger(__name__)

MAY_WIPE: Final = KERNEL_RELEASE >= (6, 17)
_LOST: Final = "the kernel may have wiped a write to the last page of a mapped file"
_PROBE: Final = (sys.executable, "-P", Path(__file__).with_name("wipe_probe.py"))
_PROBE_S: Final = 60.0
_SIGHTINGS_BEFORE_PROBE: Final = 3
"""A drop costs far less than the probe, so that is worth running only for a page that keeps coming back."""

type _Writer = Callable[[], Answer[int]]


def wipes() -> bool:
    """Return False if the kernel has been seen to keep what a write adds during a write-back.  This blocks."""
    try:
        left = subprocess.check_output(_PROBE, stderr=subprocess.DEVNULL, timeout=_PROBE_S)  # noqa: S603 - our program
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("assuming that the kernel wipes writes to mapped pages, since the trial failed: %s", error)
        return True
    return left != b"+"


@cache
def _trial() -> Future[bool]:
    """Return the future result of :func:`wipes`, which the first call starts."""
    return ThreadPoolExecutor(1).submit(wipes)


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
        """The size before the latest write call if that has added bytes to the page, or else 0."""

    def note_cached(self, is_cached: bool) -> None:
        current.cached_ends[self._object % len(current.cached_ends)] += is_cached - self.is_cached
        self.is_cached = is_cached
        self._sightings += is_cached

    async def before_call(self, size: int | None) -> None:
        """Drop the page, given a lower bound on the kernel's size.  With None, only record that a call begins."""
        if self.is_cached and size is not None:
            sightings = self._sightings
            # The trial takes far longer than a drop, and the writer may hold a lock that other mounts wait for.
            if sightings < _SIGHTINGS_BEFORE_PROBE or not _trial().done() or _trial().result():
                with may_give_up():
                    await to_kernel.send(drop_pages(self._object, size - size % PAGESIZE))
            if self._sightings == sightings:
                self.note_cached(False)
        self._written_back = 0

    async def write(self, request: Write, write: _Writer, size: int) -> int:
        """Pass on a buffered WRITE to a file of this size, or raise EINTR if it may have been wiped."""
        continues = request.part > 1 and self._old_size  # The kernel raises its size only after a call's last part.
        old_size = self._old_size if continues else size
        page_end = old_size + -old_size % PAGESIZE
        added = request.data[max(old_size - request.offset, 0) : max(page_end - request.offset, 0)]
        self._old_size = old_size if added or continues else 0
        if self._written_back == old_size and set(added) == {0}:
            await _fail_if_kernel_wipes(errno.EINTR)
        return await write()

    async def write_back(self, request: Write, write: _Writer, size: float) -> int:
        """Pass on a mapped WRITE to a file of this size, and then raise EIO if it shows that a write may be lost."""
        end = request.offset + len(request.data)
        if end % PAGESIZE:
            self.note_cached(True)
            self._written_back = end
        is_during_call = end == self._old_size < size
        written = await write()
        if is_during_call:
            await _fail_if_kernel_wipes(errno.EIO)
        return written


async def _fail_if_kernel_wipes(code: int) -> None:
    if await trio.to_thread.run_sync(_trial().result):
        raise OSError(code, _LOST)
