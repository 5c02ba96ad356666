"""The mount's model of the file sizes and pages that the kernel has cached.

FUSE has no request that asks the kernel what it caches, and the kernel ignores some replies without any sign.  So the
mount derives bounds from the requests and replies that it has seen.  This module keeps those records, and sends no
notification that can block.  ``page_cache`` acts on them, and explains why a wrong size or a stale page is dangerous.

For the kernel's size of a file, there are these records:

=========================  =======================================================================================
``KernelFileState.least``  a lower bound, for contents on block servers; below the file's size, the kernel *lags*
``KernelFileState.own``    the same without the increases that the mount has pushed; no append begins below it
``Inode.is_longer``        for local contents, whether the file has grown without the kernel's knowledge
``SizeBounds``             an upper bound; no READ may be answered with bytes that end below it
``Inode.size_limit``       another upper bound, which already counts a WRITE that has just arrived; no append
                           begins above it
=========================  =======================================================================================

For its pages, ``OpenFile.rebases`` counts the changes that did not go through the page cache, and ``OpenFile.paged`` is
that count at the last drop.  While they differ, the pages may be stale.  ``Inode.paged`` remembers across opens which
version the pages belong to.  A file whose pages the kernel may serve is *watched*: ``revalidation`` polls it.

Invalidating an inode's attributes does not block, and also makes the kernel ignore the attributes in replies that are
under way.  The mount uses that to keep the kernel from taking a size too early.
"""

import math
import mmap
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import pyfuse3
import trio

from qunfs.client.vfs.change_check import may_have_changed
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.files import KernelHooks
from qunfs.client.vfs.inodes import Inode, Inodes, KernelFileState
from qunfs.client.vfs.open_file import Handle, OpenFile
from qunfs.client.vfs.root_hashes import is_replicated, root_ctime
from qunfs.fuse_client.binding.attributes import in_kernel
from qunfs.fuse_client.kernel_sizes import SizeBounds
from qunfs.fuse_client.last_pages import MAY_WIPE, LastPage
from qunfs.nfs.types import nfsstat3

_FIRST_POLL_S: Final = 0.6
"""Time for which attributes must stay valid when a file is first read, so that its first poll can renew them."""


@dataclass(slots=True)
class WatchedFile:
    """The state of an open file whose cached pages the mount has to revalidate."""

    confirmed: float
    """Time at which the last query that found the contents unchanged was sent."""
    used: float
    """Time of the kernel's last request for the file."""
    lease: bytes = b""
    """The lease under which the file was delegated to this mount when it was last confirmed."""


class KernelCaches(KernelHooks):
    """The mount's model of the file sizes and pages that the kernel caches.

    The file layer calls its methods, which never block.
    """

    orders_writes = True
    checks_reads = False
    """True if the kernel itself renews expired attributes before a read(2), so that only mappings rely on polls."""

    def __init__(
        self, invalidate: Callable[[int], object], inodes: Inodes, *, shared: bool = False, watches: bool = False
    ) -> None:
        """Create the model.  ``invalidate`` expires an inode's attributes in the kernel.

        ``shared`` is true if other mounts can change open files.  With ``watches``, the mount polls the files that have
        cached pages for changes (see ``revalidation``).
        """
        self._invalidate = invalidate
        self._inodes = inodes
        self._shared = shared
        self.watches = watches
        self.watched: dict[OpenFile, WatchedFile] = {}
        self._idle = trio.lowlevel.ParkingLot()
        self.bypassing: list[tuple[int, int, bytes]] = []
        """Direct writes, as (file, offset, data), whose stale pages the kernel has not dropped yet."""
        self.paged: set[OpenFile] = set()
        """The open files that have been read through the page cache.  Tracked only with ``-o asyncdio``."""
        self.bounds: Final = SizeBounds()
        self.last_pages: Final[dict[OpenFile, LastPage]] = {}

    # --- attributes and sizes -----------------------------------------------------------------------------------------

    def size_of(self, obj: int) -> KernelFileState:
        """Return the record of the kernel's cached size for a replicated file, creating it if necessary."""
        inode = self._inodes.use(obj)
        if inode.size is None:
            inode.size = KernelFileState(0)
        return inode.size

    def is_longer(self, obj: int) -> bool:
        """Return whether a file's local contents have grown since the kernel last got its attributes."""
        inode = self._inodes.get(obj)
        return inode is not None and inode.is_longer

    def least_size(self, file: OpenFile) -> int:
        """Return a lower bound on the kernel's size of a file, once the write call in progress has been counted."""
        if file.replicated is not None:
            return self.size_of(file.object).least
        return 0 if self.is_longer(file.object) else file.size

    def may_grow(self, obj: int, size: int) -> float:
        """Record that the kernel's size of a file may rise to ``size``.  Return the most that it can have been."""
        inode = self._inodes.get(obj) or self._inodes.use(obj)
        before = inode.size_limit
        inode.size_limit = max(inode.size_limit, size)
        return before

    def grows(self, obj: int, size: int) -> None:
        """Record that the reply to a copy or an fallocate raises the kernel's size of a file to ``size``."""
        self.may_grow(obj, size)
        self.bounds.may_rise(obj, size)

    def resized(self, entry: pyfuse3.EntryAttributes, thread: int) -> pyfuse3.EntryAttributes:
        """Record the reply to a thread's truncation, which the kernel never ignores, and return it."""
        inode = self._inodes.use(entry.st_ino)
        inode.size_limit = max(entry.st_size, inode.size.stored if inode.size else 0)
        self.bounds.resized(entry.st_ino, entry.st_size, thread)
        return entry

    def lags(self, file: OpenFile) -> bool:
        """Return whether an open replicated file may be longer than the kernel's cached size."""
        if file.replicated is None or self.size_of(file.object).least >= file.size:
            return False
        return file.handles > 0 and is_replicated(file) and root_ctime(file) is not None

    def answered(self, obj: int, size: int, find: Callable[[int], OpenFile | None], /) -> bool:
        """Record that a reply gives the kernel a file's size.  Return whether it may cache the attributes.

        If the size would expose stale pages or their padding, make the kernel ignore the reply.
        """
        inode = self._inodes.get(obj) or self._inodes.use(obj)
        inode.is_longer = False
        if size > inode.size_limit or (inode.size_limit == math.inf and not in_kernel.may_have(obj)):
            inode.size_limit = size
        if self.bypassing and self.is_bypassed(obj):
            self.invalidate(obj)  # The kernel must not take the new size while it has the old pages.
        file = find(obj) if self._shared or self.watched else None
        has_old_end = file is not None and file.handles and file.replicated is None and file.may_have_old_pages
        exposes_padding = self._shared and self._note_size(obj, inode, size, file)
        if exposes_padding or (has_old_end and size > self.bounds.of(obj)):
            self.invalidate(obj)  # This makes the kernel ignore the reply.
        else:
            self.bounds.may_rise(obj, size)
        # Expired attributes force the kernel to send a GETATTR, during which the mount drops the stale pages.
        return file is None or not self.is_outdated(file)

    def _note_size(self, obj: int, inode: Inode, size: int, file: OpenFile | None) -> bool:
        """Record a size that is being sent to the kernel.  Return whether it would expose the zeros of a last page."""
        if inode.size is None and (file is None or not file.handles or not size):
            inode.size = KernelFileState(size, size)
            return False
        cached = self.size_of(obj)
        cached.lower(size)
        cached.replies += 1
        return size > cached.least and file is not None and self.lags(file)

    def is_bypassed(self, obj: int) -> bool:
        """Return whether the kernel may still cache pages of a file that predate a direct write."""
        return any(other == obj for other, _, _ in self.bypassing)

    def invalidate(self, obj: int, /) -> None:
        self._invalidate(obj)

    def grew(self, obj: int, /) -> None:
        self._inodes.use(obj).is_longer = True

    def truncated(self, obj: int, size: int, /) -> None:
        cached = self.size_of(obj)
        cached.least = size
        cached.own = size

    def written(self, obj: int, end: int, /) -> None:
        cached = self.size_of(obj)
        self.bounds.may_rise(obj, end)
        cached.replies += 1
        if end > cached.own:
            cached.own = end
            cached.least = max(cached.least, end)

    def misplaced(self, file: OpenFile, /) -> None:
        file.note_misplaced()
        self._inodes.use(file.object).paged = None
        self.invalidate(file.object)

    # --- freshness of cached pages ------------------------------------------------------------------------------------

    def watch(self, file: OpenFile, *, is_write: bool = False) -> None:
        """Start or continue polling an open file, because the kernel may serve reads from its cached pages."""
        now = self._inodes.now()
        if watch := self.watched.get(file):
            watch.used = now
        elif self.watches:
            fresh = None if is_write else self._inodes.fresh(file.object)
            self.watched[file] = WatchedFile(now if fresh is None else fresh[1], now)
            if self._idle:
                self._idle.unpark()

    def must_confirm(self, file: OpenFile) -> bool:
        """Return whether a READ must refetch attributes: they have expired, or would before the file's first poll."""
        if not self.watches or file.removed or (self.checks_reads and file in self.watched):
            return False
        fresh = self._inodes.fresh(file.object)
        return fresh is None or (file not in self.watched and self._inodes.left(fresh[1]) < _FIRST_POLL_S)

    def unwatch(self, file: OpenFile) -> None:
        self.watched.pop(file, None)

    async def wait_for_watched(self) -> None:
        """Wait until some open file has cached pages that need polling."""
        if not self.watched:
            await self._idle.park()

    def is_outdated(self, file: OpenFile) -> bool:
        """Return whether the kernel's pages, or the base of uncommitted writes, may predate the known attributes."""
        if file.may_have_old_pages and self.watches and file.handles > 0:
            return True
        is_used = file in self.watched or (file.dirty and root_ctime(file) is not None)
        return is_used and not file.removed and may_have_changed(file, file.known)

    def note_current(self, file: OpenFile, rebases: int) -> None:
        """Record that the kernel has dropped all pages that were stale when ``file.rebases`` had this value."""
        # If the kernel's size is too small, leave the pages marked as stale, so that the next file lock raises it.
        if file.may_have_old_pages and not self.lags(file):
            file.note_fresh_pages(rebases)
        if file.draft is not None and rebases == file.rebases:
            self._inodes.use(file.object).paged = file.draft.base

    def opened(self, handle: Handle, /) -> None:
        if handle.appends and self.is_longer(handle.file.object):
            raise StatusError(nfsstat3.NFS3ERR_STALE)  # ESTALE makes the kernel refetch the size and retry the open.

    def may_map(self, file: OpenFile) -> None:
        """Record an open that allows a writable mapping.  Earlier opens may have left the last page cached."""
        if MAY_WIPE:
            page = self.last_pages.setdefault(file, LastPage(file.object))
            if file.size % mmap.PAGESIZE:
                page.note_cached(True)

    def keeps_pages(self, handle: Handle) -> bool:
        """Return whether the kernel may keep the file's cached pages across this open."""
        file = handle.file
        if file.draft is None:
            is_current = not file.may_have_old_pages
        else:
            # The pages outlive the OpenFile, so the inode remembers which version they belong to.
            inode = self._inodes.use(file.object)
            is_current = inode.paged == file.draft.base
        return is_current and handle not in file.refusals

    def released(self, handle: Handle, /) -> None:
        file = handle.file
        if file.handles == 1:
            self.unwatch(file)
            self.paged.discard(file)
            if page := self.last_pages.pop(file, None):
                page.note_cached(False)
        if file.draft is None:
            return
        if not file.dirty:
            self.note_current(file, handle.rebases)
        elif file.handles == 1:  # The commit has failed, so the kernel caches bytes that are not in the file.
            self.misplaced(file)
