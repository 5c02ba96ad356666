"""Keeping the kernel's pages and size of a replicated file in step, so that no program reads zeros that are not there.

The kernel fills a file's last page with zeros.  When an answer shows a greater size, it takes that first and drops the
page afterwards, and a reader in between gets the zeros.  So the mount has it ignore such answers for an open file
(kernel_caches.py), has it drop the pages, and only then raises the size, by storing the file's last byte.  That also
serves an open, whose answer cannot carry the size that sendfile(2) and appends go by.

Only an answer lowers the size, and the kernel ignores one if it has heard of the file since it asked.  Then it shows
zeros up to its old size.  So it hears nothing needlessly, and a short read that it may ignore is refused.

Dropping pages waits for reads under way and writes dirty ones.  So no file's lock may be held.
"""

import errno
import os
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress

import pyfuse3
import trio

from qunfs.base.recent import remember
from qunfs.fuse_client.append_calls import FULL_BYTES, Part, may_be_halved
from qunfs.fuse_client.binding.notifications import drop_pages, store, to_kernel
from qunfs.fuse_client.kernel_caches import KernelCaches, Size
from qunfs.vfs.cheap_lock import may_give_up
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle, OpenFile


def is_direct(handle: Handle) -> bool:
    """Whether a handle's writes bypass the pages, in which an append would lie where it may not stay.

    One that also reads cannot: the kernel would refuse to map it.
    """
    return handle.appends and handle.writes and not handle.can_map and handle.file.replicated is not None


class KernelPages:
    """Of one mount."""

    def __init__(self, kernel: KernelCaches, files: Files, layer: FileLayer) -> None:
        self._kernel, self._files, self._layer = kernel, files, layer
        self._threads: OrderedDict[tuple[int, int], tuple[int, int | None]] = OrderedDict()
        """By file and thread, where the kernel's size may be too great: the news and size at :meth:`goes_on`."""
        kernel.files = files

    async def raise_size(self, file: OpenFile) -> None:
        """Have the kernel know that an open file is at least as long as it is known to be here."""
        if not self._kernel.lags(file) or file.draft is None:
            return
        with self._files.using(file.object):
            await self._layer.catch_up(file)
            size, last = file.draft.size, b""
            with suppress(OSError):  # whoever reads it is going to hear why; the kernel takes the next answer instead
                last = await file.draft.read(size - 1, 1) if size else b""
            then = (store(file.object, size - 1, last), drop_pages(file.object)) if last else ()
            await self._drop(file, *then)  # twice, since the byte may be written over meanwhile
            had = self._kernel.size_of(file.object)
            had.least, had.most = min(max(had.least, size), file.size), max(had.most, size)

    async def before_answer(self, entry: pyfuse3.EntryAttributes, thread: int = 0) -> pyfuse3.EntryAttributes:
        """For the requests by which reads get their size, and for those whose answer the kernel never ignores."""
        file = self._files.find(entry.st_ino)
        if file is None or file.replicated is None:
            return entry
        if self._kernel.lags(file):
            await self.raise_size(file)
            if not self._kernel.answered(file.object, entry.st_size):
                entry.attr_timeout = 0
        self._has_woken(file, thread)
        is_taken = self._has_heard_nothing(file, thread, None)
        self.goes_on(file, thread, entry.st_size if is_taken else None)
        return entry

    def goes_on(self, file: OpenFile, thread: int, size: int | None = None) -> None:
        """A thread is being answered.  It takes ``size`` only when it wakes, if there is no news until then."""
        if thread and file.replicated is not None and (had := self._kernel.size_of(file.object)).most > file.size:
            remember(self._threads, (file.object, thread), (had.news, size))
        else:
            self._threads.pop((file.object, thread), None)

    def _has_heard_nothing(self, file: OpenFile, thread: int, otherwise: int | None) -> bool:
        """Of the kernel, since a thread last went on.  ``otherwise``: the news to go by if that is not known."""
        had = self._kernel.size_of(file.object)
        news, _ = self._threads.get((file.object, thread), (otherwise, None))
        return news == had.news and not had.drops

    def _has_woken(self, file: OpenFile, thread: int) -> None:
        """A thread makes its next request.  Without news meanwhile, the kernel has taken the size of the last."""
        _, size = self._threads.get((file.object, thread), (None, None))
        if size is not None and self._has_heard_nothing(file, thread, None):
            had = self._kernel.size_of(file.object)
            had.most = max(had.least, size)

    async def refresh(self, file: OpenFile) -> None:
        """Have the kernel forget all that it has of a file."""
        await self._drop(file)
        await self.raise_size(file)

    async def write_back(self, file: OpenFile) -> None:
        """Have the kernel send what programs have written to mappings."""
        if file.can_be_mapped:
            await self._drop(file)

    async def drop_for(self, handle: Handle) -> None:
        """The same as :meth:`refresh` for local contents, while the handle's program waits."""
        self._kernel.outdated.append(handle.file.object)
        try:
            await self._drop(handle.file)
        finally:
            self._kernel.outdated.remove(handle.file.object)

    async def _drop(self, file: OpenFile, *then: bytes) -> None:
        had = Size(0, 0) if file.replicated is None else self._kernel.size_of(file.object)
        if had.is_blank and not then:
            return
        given = had.given
        self._kernel.invalidate(file.object)
        had.drops += 1
        try:
            with may_give_up():
                await to_kernel.send(drop_pages(file.object), *then)
        finally:
            had.drops -= 1
            had.news += 1
        self._kernel.invalidate(file.object)
        had.dropped = max(had.dropped, given)

    async def read(self, handle: Handle, offset: int, size: int, thread: int = 0) -> bytes:
        """A short answer makes the kernel lower its size.  After an error it asks once more."""
        had = self._kernel.size_of(handle.file.object)
        news, had.is_read = had.news, True
        self._has_woken(handle.file, thread)
        had.given += 1
        appended = None if handle.file.draft is None else handle.file.draft.appended_from
        waits = appended is not None and appended < offset + size
        follows = waits and offset <= (appended or 0)
        if waits and had.part is not None and had.part.size < FULL_BYTES:
            handle.file.note_append(False)  # nearly always its call is whole, and may need this page to return
        had.followers += follows
        try:
            data = await self._layer.read(handle, offset, size)
        finally:
            had.followers -= follows
        end = offset + len(data)
        if len(data) < size and end < had.most:
            had.lower(end)
            if self._has_heard_nothing(handle.file, thread, news):
                had.most = end
                self.goes_on(handle.file, thread)
            elif had.most > handle.file.size:
                self.goes_on(handle.file, thread)
                raise pyfuse3.FUSEError(errno.ESTALE)
        return data

    async def write(self, handle: Handle, offset: int, data: bytes, flags: int, thread: int, *, mapped: bool) -> int:
        """Of replicated contents.  ``flags`` are those that the descriptor has now."""
        file, direct = handle.file, handle.is_direct
        appends = self._kernel.is_append(file, offset, flags)
        halved = appends and may_be_halved(offset, len(data), direct=direct or bool(flags & os.O_DIRECT))
        had, part, before = self._kernel.size_of(file.object), None, None
        if halved or (appends and had.part is not None):
            part = Part.of(thread, len(data))
            before = await self._before_part(handle, part)
        written = await self._layer.write(handle, offset, data, before, appends=appends, halved=halved, mapped=mapped)
        if halved and part is not None:
            had.part, part.answered = part, trio.current_time()
        if direct and file.handles > 1 and had.is_read and not (len(data) >= FULL_BYTES and had.followers):
            had.is_read = False  # the kernel has dropped the page before it asked, but a reader may have been quick
            if len(data) < FULL_BYTES:  # or the next read would commit, with its page locked
                file.note_append(False)
                await self._layer.catch_up(file)
            await self._drop(file)
        return written

    async def _before_part(self, handle: Handle, part: Part) -> Callable[[], None] | None:
        """A request of another call shows that the last has ended.  For one of the same call, what must hold."""
        file, had, arrived = handle.file, self._kernel.size_of(handle.file.object), trio.current_time()
        state, last, had.part = file.replicated, had.part, None
        assert state is not None
        state.has_returned = part.has_returned
        if last is None or not part.may_continue(last):
            is_awaited = state.halved is not None and state.halved.statistics().tasks_waiting
            file.note_append(False)
            if is_awaited:
                await self._layer.catch_up(file)
            return None

        def require_uncut() -> None:
            """Memory or space may force a commit behind a part.  The kernel makes a short count of this error."""
            if not state.draft.has_appends and part.continues(last, arrived):
                raise OSError(errno.EAGAIN, "an append has been committed in part; its write returns a short count")

        return require_uncut

    def returned(self, file: OpenFile, thread: int) -> None:
        """A thread closes or locks a file, so no more is going to come of its last write."""
        if thread and file.replicated is not None and file.replicated.halved is not None:
            part = self._kernel.size_of(file.object).part
            if part is not None and part.thread == thread:
                file.note_append(False)
