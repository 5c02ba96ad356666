"""Keep the kernel's page cache and file sizes coherent with the files, so that no program reads spurious zeros.

The kernel pads a file's last page with zeros.  When a reply shows a larger size, it applies the size first and drops
the page afterwards, so a read in between returns the zeros.  For an open file, the mount therefore makes the kernel
ignore such a reply, drops the pages, and only then raises the size with a notification.
An open does the same, because its reply cannot carry the size that sendfile(2) and appends use.

A size that is too large shows zeros too.  ``kernel_sizes`` lowers it, and a short read waits for that.

A buffered write puts its bytes into cached pages and unlocks them before it sends the WRITE.  If anything drops such a
page, a READ can refill it with the old bytes.  So a WRITE whose pages were read meanwhile drops them before its reply.

The kernel drops pages only after the reads in progress finish, and writes back dirty pages first.  So no file's lock
may be held during a drop.
"""

import errno
import math
import mmap
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import pyfuse3
import trio

from qunfs.client.vfs.change_check import may_have_changed
from qunfs.client.vfs.cheap_lock import may_give_up
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.files import FileTable, KernelHooks
from qunfs.client.vfs.inodes import Inode, Inodes, KernelFileState
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.open_file import Handle, OpenFile
from qunfs.client.vfs.root_hashes import is_replicated, root_ctime
from qunfs.fuse_client.binding import KERNEL_RELEASE
from qunfs.fuse_client.binding.attributes import in_kernel
from qunfs.fuse_client.binding.handlers import Answer, Write
from qunfs.fuse_client.binding.notifications import drop_pages, extend, to_kernel
from qunfs.fuse_client.caller_syscalls import FULL_BYTES, AppendPart, may_be_halved
from qunfs.fuse_client.kernel_sizes import SizeBounds, SizeLowerer
from qunfs.nfs.types import fattr3, nfsstat3

_DROPS_BEFORE_DIRECT_WRITES: Final = KERNEL_RELEASE >= (6, 6)
_UNLOCKS_WRITTEN_PAGES: Final = KERNEL_RELEASE >= (5, 13)
"""False if the kernel may keep all pages of a WRITE locked until the reply, so that no drop can end before it."""
_DROP_S: Final = 0.2
"""Maximum time that a WRITE waits for the drop of its pages on such a kernel."""
_ASYNC_DROP_S: Final = 1.0
_FIRST_POLL_S: Final = 0.6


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
        self, void: Callable[[int], object], inodes: Inodes, *, shared: bool = False, watches: bool = False
    ) -> None:
        """Create the model.  ``void`` is the function that invalidates an inode's attributes in the kernel.

        ``shared`` is true if other mounts can change open files.  With ``watches``, the mount polls the files that have
        cached pages for changes (see ``revalidation``).
        """
        self._invalidate = void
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

    # --- attributes and sizes -----------------------------------------------------------------------------------------

    def size_of(self, obj: int) -> KernelFileState:
        """Return the record of the kernel's cached size for a replicated file, creating it if necessary."""
        inode = self._inodes.use(obj)
        if inode.size is None:
            inode.size = KernelFileState(0)
        return inode.size

    def is_longer(self, obj: int) -> bool:
        """Return whether a file's local contents have grown since the kernel last got its attributes."""
        return (inode := self._inodes.get(obj)) is not None and inode.is_longer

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
        inode = self._inodes.get(obj) or self._inodes.use(obj)
        inode.is_longer = False
        if size > inode.size_limit or (inode.size_limit == math.inf and not in_kernel.may_have(obj)):
            inode.size_limit = size
        if self.bypassing and self.is_bypassed(obj):
            self.invalidate(obj)  # The kernel must not take the new size while it has the old pages.
        file = find(obj) if self._shared or self.watched else None
        has_old_end = file is not None and file.handles and file.replicated is None and file.may_have_old_pages
        if (self._shared and self._note_size(obj, inode, size, file)) or (has_old_end and size > self.bounds.of(obj)):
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
        had = self.size_of(obj)
        had.lower(size)
        had.given += 1
        return size > had.least and file is not None and self.lags(file)

    def is_bypassed(self, obj: int) -> bool:
        """Return whether the kernel may still cache pages of a file that predate a direct write."""
        return any(other == obj for other, _, _ in self.bypassing)

    def invalidate(self, obj: int, /) -> None:
        self._invalidate(obj)

    def grew(self, obj: int, /) -> None:
        self._inodes.use(obj).is_longer = True

    def truncated(self, obj: int, size: int, /) -> None:
        had = self.size_of(obj)
        had.least = had.own = size

    def written(self, obj: int, end: int, /) -> None:
        had = self.size_of(obj)
        self.bounds.may_rise(obj, end)
        had.given += 1
        if end > had.own:
            had.own = end
            had.least = max(had.least, end)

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

    def keeps_pages(self, handle: Handle) -> bool:
        """Return whether the kernel may keep the file's cached pages across this open."""
        file = handle.file
        draft = handle.file.draft
        is_current = not file.may_have_old_pages if draft is None else self._inodes.use(file.object).paged == draft.base
        return is_current and handle not in file.refusals

    def released(self, handle: Handle, /) -> None:
        file = handle.file
        if file.handles == 1:
            self.unwatch(file)
            self.paged.discard(file)
        if file.draft is None:
            return
        if not file.dirty:
            self.note_current(file, handle.rebases)
        elif file.handles == 1:  # The commit has failed, so the kernel caches bytes that are not in the file.
            self.misplaced(file)


def _overlaps(request: Write, pages: range) -> bool:
    return request.offset < pages.stop and pages.start < request.offset + len(request.data)


class PageCacheIO:
    """The handler of reads and writes, which makes the kernel drop pages and update sizes in a safe order."""

    def __init__(self, kernel: KernelCaches, files: FileTable, layer: FileLayer) -> None:
        self._kernel = kernel
        self._files = files
        self.layer = layer
        self.sizes: Final = SizeLowerer(kernel.bounds, files)
        self._parts: dict[OpenFile, AppendPart] = {}
        """The latest WRITE request of each file's append, while more requests from the same system call may follow."""
        self._reads: list[tuple[OpenFile, range]] = []
        """The READs into the page cache that are being served, of files that are open for writing."""
        self._buffered: dict[OpenFile, tuple[Write, list[range]]] = {}
        """The buffered WRITE of each file that is being served, and the READs of its pages that have overlapped it."""

    # --- sizes --------------------------------------------------------------------------------------------------------

    async def raise_size(self, file: OpenFile) -> None:
        """Raise the kernel's cached size of an open file to the size that this mount knows."""
        if not self._kernel.lags(file) or file.draft is None:
            return
        with self._files.using(file.object):
            await self.layer.contents.catch_up(file)
            await self.sizes.wait_until_applied(file.object)  # A touch's reply would undo the rise.
            size = file.draft.size
            rebases = file.rebases
            raised = trio.Event()
            had = self._kernel.size_of(file.object)
            bounds = self._kernel.bounds
            had.stored = max(had.stored, size)
            self._kernel.grows(file.object, size)
            bounds.rising.append((file.object, size))
            trio.lowlevel.spawn_system_task(self._extend, file, size, raised)
            with may_give_up():
                await raised.wait()
            had.least = min(max(had.least, size), file.size)
            self._kernel.note_current(file, rebases)

    async def _extend(self, file: OpenFile, size: int, raised: trio.Event) -> None:
        """Send the notifications that raise a size.  This outlasts an aborted request, as they do."""
        # The second drop removes the empty page that this leaves, and any that was read up to the old size.
        then = (extend(file.object, size), drop_pages(file.object)) if size else ()
        with suppress(OSError, RuntimeError):  # The process is out of descriptors or threads.
            await self.drop_all(file, *then)
        self._kernel.bounds.rising.remove((file.object, size))
        raised.set()

    async def lower_sizes(self) -> None:
        """Make the kernel take the size of each open file that has been shortened."""
        for file in self._files.all():
            if file.handles:
                await self.sizes.lower(file)

    async def touched(self, obj: int) -> fattr3:
        """Return the attributes for the reply to a touch, or raise EALREADY if the kernel's size is not too large.

        The reply must not raise the size, which would expose the zeros of the last page.
        """
        cached = await self.sizes.asked(obj)
        if (file := self._files.find(obj)) is None or cached < 0:
            raise pyfuse3.FUSEError(errno.ENOENT)
        size = self.sizes.size_shown(file)
        self._kernel.bounds.resized(obj, size)
        if cached <= size:
            self._kernel.invalidate(obj)  # Earlier replies with a larger size may be on their way.
            raise pyfuse3.FUSEError(errno.EALREADY)
        if file.replicated is not None:
            self._kernel.truncated(obj, size)
        return file.known

    async def before_answer(self, entry: pyfuse3.EntryAttributes, is_binding: bool = True) -> pyfuse3.EntryAttributes:
        """Bring the kernel's pages and size up to date before a reply with attributes, and return the entry.

        This is needed for replies that give reads their size, and for those that the kernel never ignores, which
        ``is_binding`` stands for.
        """
        if (file := self._files.find(entry.st_ino)) is not None and self._kernel.lags(file):
            await self.raise_size(file)
            if is_binding and not self._kernel.answered(file.object, entry.st_size, self._files.find):
                entry.attr_timeout = 0
        if is_binding:
            self._kernel.bounds.may_rise(entry.st_ino, entry.st_size)
        return entry

    # --- dropping pages -----------------------------------------------------------------------------------------------

    async def refresh(self, file: OpenFile) -> None:
        """Drop the kernel's cached pages and attributes of a file, and bring its size up to date."""
        await self.drop_all(file)
        await self.raise_size(file)

    async def drop_outdated(self, file: OpenFile) -> None:
        """Merge and drop the pages if the contents have changed, so that no read is older than the attributes."""
        if not self._kernel.is_outdated(file):
            return
        with self._files.using(file.object):
            if may_have_changed(file, file.known):
                with suppress(StatusError):
                    await self.layer.contents.fetch(file, file.opener)
            # Dropping pages would make the kernel ignore a smaller size.  When it applies that size, it drops them
            # itself.
            shrinks = file.replicated is not None and self._kernel.size_of(file.object).least > file.size
            if file.may_have_old_pages and not (shrinks or self._kernel.lags(file)):
                await self.drop_all(file)

    async def drop_written(self, file: OpenFile, start: int, end: int) -> None:
        """Drop the cached pages of a WRITE that has not been replied to yet.

        The kernel keeps a partial last page locked until the reply, but serves no reads from it meanwhile.
        """
        with may_give_up():
            await to_kernel.send_until_blocked(drop_pages(file.object, start, end - start))

    async def send_mapped(self, file: OpenFile) -> None:
        """Make the kernel write back the file's dirty mmap pages."""
        if file.can_be_mapped:
            await self.drop_all(file)

    async def drop_all(self, file: OpenFile, *then: bytes) -> None:
        """Drop a file's cached pages and attributes, and then send the notifications in ``then``."""
        had = KernelFileState(0) if file.replicated is None else self._kernel.size_of(file.object)
        given = had.given
        rebases = file.rebases
        if then or not had.is_uncached:
            self._kernel.invalidate(file.object)
            with may_give_up():
                await to_kernel.send(drop_pages(file.object), *then)
            if then or file.replicated is None:
                self._kernel.invalidate(file.object)
            had.dropped = max(had.dropped, given)
        self._kernel.note_current(file, rebases)

    # --- reading and writing ------------------------------------------------------------------------------------------

    def read(self, handle: Handle, offset: int, size: int, *, direct: bool = False) -> Answer[bytes]:
        """Handle a READ.  ``direct`` is true if it bypasses the page cache."""
        if direct:
            return self._read_direct(handle, offset, size)
        file = handle.file
        reading = self._read(handle, offset, size)
        may_be_written = file.streams or file.can_be_mapped
        return self._track_read(file, range(offset, offset + size), reading) if may_be_written else reading

    async def _track_read(self, file: OpenFile, pages: range, reading: Answer[bytes]) -> bytes:
        """Await a READ, and record it for a buffered WRITE that it overlaps."""
        if file in self._buffered and _overlaps(self._buffered[file][0], pages):
            self._buffered[file][1].append(pages)
        self._reads.append((file, pages))
        try:
            return await reading
        finally:
            self._reads.remove((file, pages))

    async def _read_direct(self, handle: Handle, offset: int, size: int) -> bytes:
        """Read past the page cache.  The kernel may have checked no attributes, and changes no pages or size."""
        file = handle.file
        if not file.removed and self._files.inodes.fresh(file.object) is None:
            await self.fetch(handle)
        self._kernel.note_current(file, handle.rebases)
        self._kernel.watch(file)  # The polls renew the attributes, so that further reads need not wait for that.
        self._end_short_append(file, offset + size)
        return await self.layer.read(handle, offset, size)

    async def fetch(self, handle: Handle) -> None:
        """Fetch the current state of an open file from the replicas."""
        try:
            await self.layer.contents.fetch(handle.file, handle.credentials)
        except StatusError as error:
            if not self._files.outlives(handle.file, error.status):
                raise

    async def _read(self, handle: Handle, offset: int, size: int) -> bytes:
        """Read into the page cache.  A short result is returned only if the kernel's size hides the rest."""
        file = handle.file
        bounds = self._kernel.bounds
        if self._kernel.must_confirm(file):
            self._files.inodes.forget(file.object)  # The fetch then need not invalidate the kernel's attributes.
            await self.fetch(handle)
        self._kernel.note_current(file, handle.rebases)  # By now the open has dropped any old pages.
        self._kernel.watch(file)
        if not self._kernel.orders_writes:
            self._kernel.paged.add(file)
        if self.sizes.has_failed:  # Fail at the first page, since an error at the last would look like the file's end.
            await self.sizes.lower_for_read(file, size)
        while True:
            # Whatever raises the kernel's size from now on drops these pages first, or leaves a hole.
            most = bounds.of(file.object)
            version = (file.attributes, file.changes, file.rebases)
            data = await (self.layer.read if file.replicated is None else self._read_shared)(handle, offset, size)
            if len(data) == size or offset + len(data) >= min(most, bounds.of(file.object)):
                return data
            if self.sizes.exceeds(file):
                await self.sizes.lower_for_read(file, size)
            elif version == (file.attributes, file.changes, file.rebases):  # The size is known, but not its bytes.
                raise pyfuse3.FUSEError(errno.ESTALE)

    def may_be_async(self, request: Write, direct: bool) -> bool:
        """Return whether the kernel may have sent a WRITE without making its thread wait for the reply."""
        return not self._kernel.orders_writes and (direct or bool(request.flags & os.O_DIRECT))

    def is_synced_by_kernel(self, file: OpenFile, request: Write, direct: bool) -> bool:
        """Return whether an FSYNC will follow a synchronous WRITE before its call completes.

        It does if the descriptor uses the page cache and the kernel waits for the reply, as it does for any append.
        """
        is_append = file.replicated is not None and self._is_append(file, request)
        return not direct and (is_append or not self.may_be_async(request, direct))

    def write(self, handle: Handle, request: Write, direct: bool) -> Answer[int]:
        """Handle a WRITE.  ``direct`` is true if the descriptor bypasses the page cache."""
        if not direct and self.may_be_async(request, direct) and not request.mapped:
            return self._write_and_drop(handle, request)
        return self._write(handle, request, direct)

    async def guard_pages(self, file: OpenFile, request: Write, writing: Answer[int]) -> int:
        """Await a buffered WRITE, and drop its pages if a READ may have put the old bytes back into them."""
        if request.flags & os.O_APPEND and file.replicated is not None and self._is_append(file, request):
            return await writing  # It drops its pages anyway.
        reads = [pages for other, pages in self._reads if other is file and _overlaps(request, pages)]
        self._buffered[file] = request, reads
        try:
            written = await writing
            if reads or request.is_refilled:
                await self._drop_refilled(file, request, reads)
            return written
        finally:
            self._buffered.pop(file, None)

    async def _drop_refilled(self, file: OpenFile, request: Write, reads: list[range]) -> None:
        """Drop a WRITE's pages, and wait until they are gone, even if they are still being read.

        The WRITE itself may hold the lock of its last page, unless it fills that page or a READ has held it meanwhile.
        """
        start = request.offset
        end = request.offset + len(request.data)
        last = max(start, (end - 1) // mmap.PAGESIZE * mmap.PAGESIZE)
        unlocked = end if end - last == mmap.PAGESIZE or any(last in pages for pages in reads) else last
        if start < unlocked:
            limit = self._limit_of_drop() if _UNLOCKS_WRITTEN_PAGES else trio.move_on_after(_DROP_S)
            with limit, may_give_up():
                await to_kernel.send(drop_pages(file.object, start, unlocked - start))
        if unlocked < end:
            await self.drop_written(file, unlocked, end)

    async def _write_and_drop(self, handle: Handle, request: Write) -> int:
        """Handle an O_DIRECT write.  If that is asynchronous, the kernel may drop the pages only before it."""
        written = await self._write(handle, request, False)
        if handle.file in self._kernel.paged:
            await self.drop_written(handle.file, request.offset, request.offset + written)
        return written

    def _write(self, handle: Handle, request: Write, direct: bool) -> Answer[int]:
        if not direct and (handle.can_map or handle.file.handles > 1):
            self._kernel.watch(handle.file, is_write=True)
        if request.mapped and (self._kernel.bypassing or handle.file in self._buffered):
            request = replace(request, data=self._with_pending_writes(handle.file, request.offset, request.data))
        if handle.file.replicated is not None:
            if direct and not self._is_append(handle.file, request):
                return self._overwrite_direct(handle, request)
            return self._write_shared(handle, request, direct)
        file = handle.file
        offset = request.offset
        data = request.data
        appends = bool(request.flags & os.O_APPEND) and self._may_be_at_end(file, offset)
        writing = self.layer.write(handle, offset, data, appends=appends)
        return self._append(file, request, writing) if appends else writing

    async def _append(self, file: OpenFile, request: Write, writing: Answer[int]) -> int:
        rebases = file.rebases
        written = await writing
        if file.rebases != rebases:  # The kernel cached the bytes at an outdated end of file.
            self._kernel.bounds.may_rise(file.object, request.offset + written)
            await self.drop_written(file, 0, request.offset + written)
        return written

    def _may_be_at_end(self, file: OpenFile, offset: int) -> bool:
        """Return whether a write on an O_APPEND descriptor may really be an append.

        The flags do not show RWF_NOAPPEND, but an offset below the kernel's size reveals it.
        """
        may_lag = file.local.mended_from is not None or self._kernel.is_longer(file.object)
        return may_lag or offset >= file.size or not self._files.is_here(file.known)

    def _limit_of_drop(self) -> trio.CancelScope:
        """Limit a write's wait for a drop, with ``-o asyncdio``.

        The drop waits for pages that are being read.  Their READ cannot be sent while direct writes fill the kernel's
        quota of background requests.
        """
        return trio.move_on_after(math.inf if self._kernel.orders_writes else _ASYNC_DROP_S)

    def _with_pending_writes(self, file: OpenFile, offset: int, pages: bytes) -> bytes:
        """Overlay the writes in progress on mmap pages that the kernel writes back.

        Dirty pages arrive whole, so they would otherwise undo a write that has bypassed them, or preceded their READ.
        """
        writes = [(at, data) for obj, at, data in self._kernel.bypassing if obj == file.object]
        if file in self._buffered:
            request, _ = self._buffered[file]
            writes.append((request.offset, request.data))
        for at, data in writes:
            first = max(offset, at)
            end = min(offset + len(pages), at + len(data))
            if first < end:
                pages = pages[: first - offset] + data[first - at : end - at] + pages[end - offset :]
        return pages

    # --- replicated contents, which other mounts can change too -------------------------------------------------------

    async def _read_shared(self, handle: Handle, offset: int, size: int) -> bytes:
        """Read replicated contents, and record that for the appends that must drop the pages."""
        file = handle.file
        had = self._kernel.size_of(handle.file.object)
        had.is_read = True
        had.given += 1
        appended = None if file.draft is None else file.draft.appended_from
        follows = appended is not None and offset <= appended < offset + size
        self._end_short_append(file, offset + size)
        had.followers += follows
        try:
            return await self.layer.read(handle, offset, size)
        finally:
            had.followers -= follows

    def _end_short_append(self, file: OpenFile, end: int) -> None:
        """Treat a short append as finished if a read up to ``end`` reaches it.

        It nearly always is, and its call may need the reader's page in order to return.
        """
        appended = None if file.draft is None else file.draft.appended_from
        if appended is not None and appended < end and file in self._parts and self._parts[file].size < FULL_BYTES:
            file.note_append(False)

    def _is_append(self, file: OpenFile, request: Write) -> bool:
        """Return whether a WRITE appends.  An offset below the kernel's size means RWF_NOAPPEND."""
        return bool(request.flags & os.O_APPEND) and request.offset >= self._kernel.size_of(file.object).own

    async def _overwrite_direct(self, handle: Handle, request: Write) -> int:
        """Write in place on a descriptor that was opened for appending, so that no dirty mmap page undoes it."""
        self._kernel.bypassing.append(write := (handle.file.object, request.offset, request.data))
        try:
            return await self._write_shared(handle, request, True)
        finally:
            self._kernel.bypassing.remove(write)

    async def _write_shared(self, handle: Handle, request: Write, direct: bool) -> int:
        """Write replicated contents, and try to prevent a commit between the WRITE requests of one append."""
        file = handle.file
        offset = request.offset
        data = request.data
        had = self._kernel.size_of(handle.file.object)
        appends = self._is_append(file, request)
        tries_pages = not direct and bool(request.flags & os.O_DIRECT)
        halved = appends and may_be_halved(len(data), direct=direct or request.is_direct)
        part = None
        before = None
        ends_call = False
        overlaps = self.may_be_async(request, direct)
        if halved or (appends and file in self._parts):
            # The kernel waits for a write that extends a file.
            is_async = overlaps and offset + len(data) <= self._kernel.bounds.of(file.object)
            number = 0 if tries_pages else request.part  # Direct parts of the same call are not counted.
            part = AppendPart.of(handle, request.thread, len(data), is_async=is_async, number=number)
            before = await self._before_part(part, tries_pages)
            # With -o asyncdio, the kernel may have sent the rest already, so a short count would not end the call.
            if ends_call := not overlaps and part.must_end_call():
                data = data[: -mmap.PAGESIZE]
                halved = False
        elif (last := self._parts.get(file)) and not (request.mapped or last.is_async or overlaps):
            self.end_append(file)  # The kernel runs a file's write calls one at a time, so that append has returned.
        mapped = request.mapped
        written = await self.layer.write(handle, offset, data, before, appends=appends, halved=halved, mapped=mapped)
        if ends_call:
            await self.layer.contents.catch_up(file)
        if part is not None and (halved or (ends_call and tries_pages)):
            self._parts[file] = part
            part.answered = trio.current_time()
            part.is_cut_off = ends_call
        if direct:
            await self._after_direct_append(handle, had, offset, len(data))
        elif appends and (had.is_read or len(data) >= mmap.PAGESIZE):  # Otherwise no complete page has these bytes.
            end = offset + len(data)
            if not had.is_read:  # An incomplete last page serves no reads, and its lock would block the drop.
                end -= end % mmap.PAGESIZE
            had.is_read = False
            # An append's offset is not final until it is committed.
            await self.drop_written(file, offset, end)
        return written

    async def _after_direct_append(self, handle: Handle, had: KernelFileState, offset: int, size: int) -> None:
        """Drop the page at the old end of file.  The kernel did so before the WRITE, but a reader may reload it."""
        file = handle.file
        has_others = file.handles > 1
        may_be_cached = had.is_read and (has_others or not _DROPS_BEFORE_DIRECT_WRITES)
        if may_be_cached and not (size >= FULL_BYTES and had.followers):
            had.is_read = False
            # Commit now, or the next read would have to commit while its page is locked.
            if has_others and size < FULL_BYTES:
                file.note_append(False)
                await self.layer.contents.catch_up(file)
            with self._limit_of_drop(), may_give_up():
                await to_kernel.send(drop_pages(file.object, offset - offset % mmap.PAGESIZE))

    async def _before_part(self, part: AppendPart, tries_pages: bool) -> Callable[[], None] | None:
        """Prepare for one WRITE request of an append.

        If it starts a new system call, end the previous append and return None.  Otherwise return a function which
        checks that no commit has split the call.
        """
        file = part.handle.file
        arrived = trio.current_time()
        last = self._parts.pop(file, None)
        state = file.replicated
        assert state is not None
        file.expect_return(part.has_returned)
        if last is None or not part.may_continue(last):
            is_awaited = state.next_part is not None and state.next_part.statistics().tasks_waiting
            file.note_append(False)
            if is_awaited:
                await self.layer.contents.catch_up(file)
            return None
        if state.draft.has_appends and last.size >= FULL_BYTES:
            part.behind = last.behind + last.size

        def require_uncut() -> None:
            """Raise EAGAIN if a shortage of memory or space forced a commit in the middle of this append.

            The kernel turns the error into a short write.
            """
            if not state.draft.has_appends and part.continues(last, arrived):
                if tries_pages and not last.is_cut_off:
                    self._parts[file] = last
                    last.answered = trio.current_time()
                    last.is_cut_off = True
                raise OSError(errno.EAGAIN, "an append has been committed in part; its write returns a short count")

        return require_uncut

    def end_append(self, file: OpenFile) -> None:
        """Record that no append is in progress.  The kernel never overlaps writes with a sync, SETATTR or fallocate."""
        self._parts.pop(file, None)
        file.note_append(False)

    def returned(self, file: OpenFile, thread: int) -> None:
        """Record that a thread is closing or locking a file, which proves that its last call has returned."""
        self._kernel.bounds.returned(file.object, thread)
        if thread and file in self._parts and self._parts[file].thread == thread:
            self.end_append(file)
