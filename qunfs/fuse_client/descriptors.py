"""The numbers by which the kernel knows open files, and the requests that name nothing else."""

import os
from collections.abc import Coroutine, Iterator
from typing import Any, Final

from qunfs.fuse_client.binding.hooks import current
from qunfs.fuse_client.binding.interrupts import NO_THREAD, interruptible
from qunfs.fuse_client.direct_writes import DirectWrites
from qunfs.fuse_client.kernel_caches import KernelCaches
from qunfs.fuse_client.kernel_pages import KernelPages, is_direct
from qunfs.fuse_client.locks import MountLocks
from qunfs.fuse_client.set_id import SET_ID, SetIdBits
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle, OpenFile


class Descriptors:
    """Of one mount.  Where it can, a method hands on the file layer's coroutine, which saves one of its own."""

    def __init__(
        self,
        handles: dict[int, Handle],
        numbers: Iterator[int],
        layer: FileLayer,
        kernel: KernelCaches,
        pages: KernelPages,
        set_id: SetIdBits,
        *,
        has_roots: bool,
    ) -> None:
        self._handles, self._numbers, self._has_roots = handles, numbers, has_roots
        self._layer, self._kernel, self._pages, self._set_id = layer, kernel, pages, set_id
        self._direct_writes = DirectWrites(pages.drop_for)
        self.writers: Final[dict[OpenFile, set[int]]] = {}
        """The numbers of the handles for writing of which no descriptor has been closed yet."""

    def register(self, handle: Handle, thread: int, flags: int, *, is_new: bool = False) -> int:
        """Give a new handle the number by which the kernel will refer to it."""
        number = next(self._numbers)
        handle.thread = thread
        self._handles[number] = handle
        fills = is_new and not self._has_roots and flags & os.O_ACCMODE == os.O_WRONLY
        handle.is_direct = (fills or is_direct(handle)) and not flags & os.O_DSYNC  # see _synced
        if handle.writes:
            self.writers.setdefault(handle.file, set()).add(number)
        return number

    def _stop_writing(self, handle: Handle, number: int) -> None:
        if writers := self.writers.get(handle.file):
            writers.discard(number)
            if not writers:
                del self.writers[handle.file]

    def read(self, fh: int, off: int, size: int) -> Coroutine[Any, Any, bytes]:
        handle = self._handles[fh]
        handle.caller, handle.file.is_paged = current.thread, True
        return (self._layer if handle.file.replicated is None else self._pages).read(handle, off, size)

    def write(self, fh: int, off: int, buf: bytes) -> Coroutine[Any, Any, int]:
        handle = self._handles[fh]
        handle.caller = current.thread
        if handle.file.known.mode & SET_ID and not current.mapped:
            return self._write_without_set_id(handle, off, buf, current.flags, current.thread)
        return self._write(handle, off, buf, current.flags, current.thread, bool(current.mapped))

    async def _write_without_set_id(self, handle: Handle, off: int, buf: bytes, flags: int, thread: int) -> int:
        await self._set_id.before_change(handle)
        return await self._write(handle, off, buf, flags, thread, False)

    def _write(
        self, handle: Handle, off: int, buf: bytes, flags: int, thread: int, mapped: bool
    ) -> Coroutine[Any, Any, int]:
        if handle.file.replicated is None:
            appends = self._kernel.is_append(handle.file, off, flags)
            if mapped:
                buf = self._direct_writes.brought_up_to_date(handle.file, off, buf)
            writing = self._layer.write(handle, off, buf, appends=appends)
            if handle.is_direct and not mapped:
                writing = self._direct_writes.outdating(handle, off, b"" if appends else buf, writing)
            else:
                handle.file.is_paged = True
        else:
            writing = self._pages.write(handle, off, buf, flags, thread, mapped=mapped)
        if mapped:
            return self._layer.watch_pages(handle.file, writing)
        return self._synced(handle, writing) if handle.is_direct and flags & os.O_DSYNC else writing

    async def _synced(self, handle: Handle, writing: Coroutine[Any, Any, int]) -> int:
        """RWF_DSYNC or RWF_SYNC.  Only after a write through its pages does the kernel send an fsync itself."""
        written = await writing
        handle.file.note_append(False)
        with self._kernel.waiting(handle):
            await self._layer.fsync(handle)
        return written

    def flush(self, fh: int, locks: MountLocks | None) -> Coroutine[Any, Any, None]:
        handle = self._handles[fh]
        handle.caller = current.thread
        self._stop_writing(handle, fh)  # here, since the release may come after the program's next call
        self._pages.returned(handle.file, current.thread)
        if locks is not None and handle.file.object in locks.owners:
            return locks.flush(handle.file.object, current.owner, self._layer.flush(handle))
        return self._layer.flush(handle)

    async def fsync(self, fh: int) -> None:
        self._handles[fh].file.note_append(False)  # the kernel keeps an fsync apart from writes
        with interruptible(current.thread, True):
            await self._layer.fsync(self._handles[fh])

    async def release(self, fh: int, locks: MountLocks | None) -> None:
        handle = self._handles.pop(fh)
        self._stop_writing(handle, fh)
        if locks is not None and handle.file.object in locks.owners:
            locks.release(handle.file.object, fh)
        with interruptible(NO_THREAD):  # behind a dozen releases that wait, the kernel holds back reads
            await self._layer.release(handle)
