"""Which WRITE requests are parts of one append.

FUSE does not tell where a call ends.  /proc shows it for a thread that waits in a write(2) or one of its kin, because
it counts such calls when they return.  For hidden threads, io_uring and AIO only sizes and times are left to go by.
"""

import mmap
import os
from dataclasses import dataclass
from typing import Final

import trio

from qunfs.fuse_client.purposes import call_of, read_proc
from qunfs.vfs.open_file import NEXT_PART_S, Handle

_PAGES_MAX: Final = 256
"""A request has at most so many pages."""
FULL_BYTES: Final = _PAGES_MAX // 2 * mmap.PAGESIZE
"""The kernel cuts no shorter request from a call, unless that has very many buffers or begins within a page."""
_UNSEEN_S: Final = 0.02
"""How long commits wait behind a shorter request of a hidden thread.  Nearly all of those are whole calls."""
UNSEEN_BYTES_MAX: Final = 16 * 1024 * 1024
"""After so many bytes the mount ends a call whose end it would not see.  No commit for memory is due before that."""


def may_be_halved(offset: int, size: int, *, direct: bool) -> bool:
    """Return whether the kernel may have cut a write behind this request.

    Past its cache it gives each buffer of a writev(2) pages of its own, so as many bytes as pages can fill a request.
    Otherwise a request is full, or ends with a partial first page.
    """
    if direct:
        return size >= _PAGES_MAX
    return size >= FULL_BYTES or (size < mmap.PAGESIZE and (offset + size) % mmap.PAGESIZE == 0)


@dataclass(slots=True)
class Part:
    """One request of an append."""

    handle: Handle
    thread: int
    size: int
    count: bytes
    """How many writes of the thread have returned before this one.  It is empty if /proc does not show that."""
    behind: int = 0
    """How many uncommitted bytes may have come before it in the same call."""
    answered: float = float("inf")
    is_cut_off: bool = False
    """Whether the mount has ended its call once already.  With O_DIRECT the kernel then tries its pages."""

    @classmethod
    def of(cls, handle: Handle, thread: int, size: int) -> "Part":
        return cls(handle, thread, size, _writes_of(thread))

    def has_returned(self) -> bool:
        """Return whether its call is taken to be over."""
        if self.count:
            return _writes_of(self.thread) != self.count
        return self.size < FULL_BYTES and trio.current_time() > self.answered + _UNSEEN_S

    def may_continue(self, last: "Part") -> bool:
        """Return False if it surely belongs to another call than the last part."""
        return self.handle is last.handle and (self.thread, self.count) == (last.thread, last.count)

    def continues(self, last: "Part", arrived: float) -> bool:
        """Return whether it is taken for more of the last part's call, which it may be."""
        is_counted, is_prompt = self._is_counted(), arrived < last.answered + NEXT_PART_S
        return is_counted or (is_prompt and (is_counted is None or last.size >= FULL_BYTES))

    def must_end_call(self) -> bool:
        """Return whether to answer it with a short count, after which the call is known to be over."""
        return self.behind >= UNSEEN_BYTES_MAX and self.size >= FULL_BYTES and not self._is_counted()

    def _is_counted(self) -> bool | None:
        """Return whether :attr:`count` moves when the call returns, or None if /proc does not show the call.

        On every architecture, the calls that are counted have the appending descriptor as their first argument.
        """
        if not self.count or read_proc(f"/proc/{self.thread}/comm").startswith(b"iou-"):
            return False
        call = call_of(self.thread).split()
        return _appends(self.thread, int(call[1], 16)) if call else None


def _writes_of(thread: int) -> bytes:
    return read_proc(f"/proc/{thread}/task/{thread}/io").partition(b"syscw")[2].partition(b"\n")[0]


def _appends(thread: int, descriptor: int) -> bool:
    flags = read_proc(f"/proc/{thread}/fdinfo/{descriptor}").partition(b"flags:")[2].partition(b"\n")[0]
    return bool(flags and int(flags, 8) & os.O_APPEND)
