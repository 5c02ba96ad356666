"""Lower the kernel's cached size of a file that has been shortened.

The kernel fills the rest of a short read's pages with zeros, and shows them up to its cached size.  It may ignore a
smaller size in any reply except that to a SETATTR, and does not report whether it has.  So the mount keeps an upper
bound on that size, and answers no READ that ends below the bound.  It first lowers the size by a *touch*
(``binding/touches.py``), and lowers the bound only when it has seen that the kernel's size is within it.

A touch needs the inode's lock, whose holder may be waiting for a page that a READ has locked.  Such a READ fails
instead of waiting, which can cut a read(2) short.  So opens and file locks, which hold no pages, lower the size first.

Opens and locks can therefore wait behind a write or fsync, which holds that lock while it waits for the servers.  A
touch also needs a path, so a detached mount cannot read such a file.  A wait or an error is better than bytes that
nobody wrote.  Bypassing the page cache is no alternative.  It would have to cover all readers, would make a cached read
a hundred times slower, and allows no shared mappings before Linux 6.6.

In detail:

* If the bound exceeds the file's size, the mount *touches* the file: its helper process calls ``chown(path, -1, -1)``
  on a name that only it can look up.  The mount answers with the size, and changes nothing.  On a read-only mount, the
  helper repeats a ``statx`` instead.
* The bound falls when the helper has seen that the kernel's size is within it.  After the mount's own truncation, a
  write or the same thread's next request shows that too.
* An open for reading waits for the touch.  A lock waits for those of all open files.  A ``close`` waits for a touch in
  progress, which would keep the mount busy.
* A short READ waits too, but the touch may be behind a write that needs the READ's page.  So if the touch stays blocked
  in the kernel, the READ fails with ESTALE.
"""

import errno
import logging
import mmap
from dataclasses import dataclass, field
from typing import Final

import pyfuse3
import trio

from qunfs.client.vfs.cheap_lock import may_give_up
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.open_file import OpenFile
from qunfs.fuse_client.binding.notifications import to_kernel
from qunfs.fuse_client.binding.touches import Touch, TouchState, touches

log = logging.getLogger(__name__)

_FIRST_PAUSE_S: Final = 0.001
_PAUSE_MAX_S: Final = 0.01
"""Bounds on the pause between two looks at a touch, which doubles while nothing happens."""
_STUCK_LOOKS: Final = 10
"""Number of successive looks that must find a touch blocked before a READ assumes that it is itself the cause."""
_STUCK_LOOKUP_LOOKS: Final = 1000
"""The same while the touch waits for the root directory's lock, whose holder rarely waits for this file."""


class SizeBounds:
    """Upper bounds on the file sizes that the kernel has cached, or may yet take from what it has been sent.

    They are not in the inode table, because they must last for as long as the kernel has the inode.
    """

    def __init__(self) -> None:
        self._most: dict[int, int] = {}
        """Each file's bound, once the kernel has applied the last reply that set the size."""
        self._former: dict[int, tuple[int, int | None]] = {}
        """The bound that holds until then, and the thread that truncated the file, or None after a touch."""
        self.rising: Final[list[tuple[int, int]]] = []
        """The notifications in progress that raise a size, as (file, size).  Each may arrive at any time."""

    def of(self, obj: int) -> int:
        """Return a size that the kernel's does not exceed."""
        most = self._most.get(obj, 0)
        return max(most, self._former[obj][0]) if obj in self._former else most

    def may_rise(self, obj: int, size: int) -> None:
        """Record that the kernel may take this size."""
        if size > self._most.get(obj, 0):
            self._most[obj] = size

    def resized(self, obj: int, size: int, thread: int | None = None) -> None:
        """Record the reply to a thread's truncation, or to a touch.  The kernel has yet to apply it."""
        if (former := self.of(obj)) > size:
            self._former[obj] = former, thread
        self._most[obj] = max([size, *(other for each, other in self.rising if each == obj)])

    def last_resize(self, obj: int) -> object:
        """Return an object whose identity changes with each reply that lowers the file's bound."""
        return self._former.get(obj)

    def is_being_lowered(self, obj: int) -> bool:
        """Return whether the kernel may have yet to apply the reply to a touch."""
        return obj in self._former and self._former[obj][1] is None

    def seen(self, obj: int, size: int) -> None:
        """Record a size that the kernel has had since the last call of :meth:`resized`."""
        if size <= self._most.get(obj, 0):
            self._former.pop(obj, None)

    def returned(self, obj: int, thread: int) -> None:
        """Record a thread's request, which shows that the kernel has applied that thread's truncation."""
        if thread and obj in self._former and self._former[obj][1] == thread:
            del self._former[obj]

    def locked(self, obj: int) -> None:
        """Record a request under the inode's lock, which shows that the kernel has applied any truncation."""
        if obj in self._former and self._former[obj][1] is not None:
            del self._former[obj]

    def forget(self, obj: int) -> None:
        self._most.pop(obj, None)
        self._former.pop(obj, None)


@dataclass(slots=True)
class _Lowering:
    """The progress of one touch."""

    touch: Touch | None = None
    is_reached: bool = False
    """True once the kernel has asked for the size."""
    blocked: TouchState | None = None
    """The last look, if it found the touch blocked."""
    pause_s: float = _FIRST_PAUSE_S
    pausing: trio.CancelScope = field(default_factory=trio.CancelScope)
    looked: trio.Event = field(default_factory=trio.Event)
    """An event that is set at the next look, or at the end."""
    ended: trio.Event = field(default_factory=trio.Event)


class SizeLowerer:
    """The owner of the touches by which a mount lowers the kernel's sizes."""

    def __init__(self, bounds: SizeBounds, files: FileTable) -> None:
        self._bounds = bounds
        self._files = files
        self.active: Final[dict[int, _Lowering]] = {}
        self.has_failed = False
        """True if the last touch did not reach the mount, for example because no path leads to it."""

    def size_shown(self, file: OpenFile) -> int:
        """Return the size that a reply with the file's attributes would have now."""
        return self._files.seen_here(file.known).size

    def exceeds(self, file: OpenFile) -> bool:
        """Return whether the kernel's size may be larger than the file."""
        return self._bounds.of(file.object) > self.size_shown(file)

    async def lower(self, file: OpenFile) -> None:
        """Wait until the kernel's size is not too large, unless no touch is possible.  Reads then fail.

        The kernel must hold no lock of the inode, of its pages or of the mount's root for the caller.
        """
        while file.handles and self.exceeds(file):
            lowering = self._start(file)
            with may_give_up():
                await lowering.ended.wait()
            if not lowering.is_reached:
                return

    async def lower_for_read(self, file: OpenFile, size: int) -> None:
        """Wait until the kernel's size is not too large, or raise ESTALE if a READ of ``size`` bytes must give way.

        A READ of several pages is readahead, whose failure only makes the kernel ask for the pages that it needs.
        """
        stuck = stuck_in_lookup = 0
        while self.exceeds(file):
            lowering = self._start(file)
            with may_give_up():
                await lowering.looked.wait()
            if lowering.blocked is None or file.lock.locked():  # A commit ends without these pages.
                stuck = stuck_in_lookup = 0
            elif lowering.blocked.size < 0:
                stuck_in_lookup += 1
            else:
                stuck += 1
            stuck_max = 1 if size > mmap.PAGESIZE else _STUCK_LOOKS
            gives_way = stuck >= stuck_max or stuck_in_lookup >= _STUCK_LOOKUP_LOOKS
            has_failed = lowering.ended.is_set() and not lowering.is_reached
            if (gives_way or has_failed) and self.exceeds(file):
                raise pyfuse3.FUSEError(errno.ESTALE)

    async def wait_until_applied(self, obj: int) -> None:
        """Wait until the kernel has applied any reply to a touch, which needs no lock that another request can hold."""
        while obj in self.active and self.active[obj].is_reached and self._bounds.is_being_lowered(obj):
            with may_give_up():
                await self.active[obj].looked.wait()

    async def wait_for_end(self, obj: int) -> None:
        """Wait for a file's touch, which would make an umount fail after the file has been closed."""
        if lowering := self.active.get(obj):
            with may_give_up():
                await lowering.ended.wait()

    async def asked(self, obj: int) -> int:
        """Handle a touch's request for the size, and return the size that the kernel has now."""
        lowering = self.active[obj]
        assert lowering.touch is not None
        look = await lowering.touch.look()
        lowering.is_reached = True
        lowering.pause_s = _FIRST_PAUSE_S / 2
        lowering.pausing.deadline = trio.current_time() + _FIRST_PAUSE_S
        return look.size

    def _start(self, file: OpenFile) -> _Lowering:
        if file.object not in self.active:
            self.active[file.object] = _Lowering()
            trio.lowlevel.spawn_system_task(self._run, file)  # A touch cannot be aborted, unlike those who wait for it.
        return self.active[file.object]

    async def _run(self, file: OpenFile) -> None:
        obj = file.object
        reason = "no path that this process may search leads to the mount"
        lowering = self.active[obj]
        try:
            if to_kernel.is_connected:
                async with touches.of(obj) as lowering.touch:
                    await self._follow(lowering.touch, lowering)
            else:  # There is no kernel that could keep another size.
                self._bounds.resized(obj, self.size_shown(file))
                self._bounds.seen(obj, 0)
                lowering.is_reached = True
        except OSError as error:
            lowering.is_reached = False
            reason = str(error)
        finally:
            del self.active[obj]
            lowering.looked.set()
            lowering.ended.set()
        if not (lowering.is_reached or self.has_failed):
            log.warning("cannot give the kernel the size of a shortened file, so reads of it fail: %s", reason)
        self.has_failed = not lowering.is_reached

    async def _follow(self, touch: Touch, lowering: _Lowering) -> None:
        """Look at a touch until it is done, and no notification can undo it."""
        obj = touch.inode
        bounds = self._bounds
        while True:
            with trio.move_on_after(lowering.pause_s) as lowering.pausing:
                await trio.sleep_forever()
            lowering.pause_s = min(2 * lowering.pause_s, _PAUSE_MAX_S)
            resize = bounds.last_resize(obj)
            look = await touch.look()
            if look.size >= 0 and resize is bounds.last_resize(obj):
                bounds.seen(obj, look.size)
            is_rising = any(each == obj for each, _ in bounds.rising)
            if look.is_done and not is_rising:
                return
            lowering.blocked = look if look.is_blocked or is_rising else None
            lowering.looked.set()
            lowering.looked = trio.Event()
