"""Which WRITE requests are parts of one append.  FUSE does not tell, but /proc counts the writes that have returned."""

import mmap
import os
from dataclasses import dataclass
from typing import Final

import trio

from qunfs.fuse_client.purposes import call_of, read_proc
from qunfs.vfs.open_file import NEXT_PART_S

_PAGES_MAX: Final = 256
"""Of a request."""
FULL_BYTES: Final = _PAGES_MAX // 2 * mmap.PAGESIZE
_UNSEEN_S: Final = 0.02
"""How long commits wait behind a short request of a thread that cannot be seen.  Nearly all of those are whole."""
_WRITES: Final = {"x86_64": b"1 18 20 296 328", "aarch64": b"64 66 68 70 287"}.get(os.uname().machine, b"").split()
"""The system calls that are counted: write, writev, and their kin with an offset."""


def may_be_halved(offset: int, size: int, *, direct: bool) -> bool:
    """Whether the kernel may have cut a write behind this request.

    Past its cache it gives each buffer of a writev(2) pages of its own, so as many bytes as pages can fill a request.
    Otherwise a request is full, or ends with a partial first page.
    """
    if direct:
        return size >= _PAGES_MAX
    return size >= FULL_BYTES or (size < mmap.PAGESIZE and (offset + size) % mmap.PAGESIZE == 0)


@dataclass(slots=True)
class Part:
    """A request of an append."""

    thread: int
    size: int
    count: bytes
    """Of the thread's writes before this one; empty if this process may not see that."""
    answered: float = float("inf")

    @classmethod
    def of(cls, thread: int, size: int) -> "Part":
        return cls(thread, size, _writes_of(thread))

    def has_returned(self) -> bool:
        """Whether its call has."""
        if self.count:
            return _writes_of(self.thread) != self.count
        return self.size < FULL_BYTES and trio.current_time() > self.answered + _UNSEEN_S

    def may_continue(self, last: "Part") -> bool:
        return (self.thread, self.count) == (last.thread, last.count)

    def continues(self, last: "Part", arrived: float) -> bool:
        """Whether it does for all that can be seen.  Asynchronous writes are not counted."""
        if not (self.count and self.may_continue(last)):
            return False
        if call := call_of(self.thread):
            return call.split()[0] in _WRITES
        is_of_io_uring = read_proc(f"/proc/{self.thread}/comm").startswith(b"iou-")
        return not is_of_io_uring and arrived < last.answered + NEXT_PART_S


def _writes_of(thread: int) -> bytes:
    return read_proc(f"/proc/{thread}/task/{thread}/io").partition(b"syscw")[2].partition(b"\n")[0]
