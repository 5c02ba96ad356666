"""The numbers by which the kernel knows open files, and the requests that name nothing else."""

import os
from collections.abc import Iterator
from typing import Final

from qunfs.fuse_client.binding.attributes import in_kernel
from qunfs.fuse_client.binding.handlers import Answer
from qunfs.fuse_client.binding.interrupts import interruptible
from qunfs.fuse_client.binding.requests import Allocate, Copy, Flush, Read, Seek, Write
from qunfs.fuse_client.locks import MountLocks
from qunfs.fuse_client.page_cache import KernelPages, reader_of
from qunfs.fuse_client.set_id import SET_ID, SetIdBits
from qunfs.nfs.types import nfsstat3
from qunfs.vfs.errors import StatusError
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle, OpenFile
from qunfs.vfs.ranges import Ranges


class Descriptors:
    """Serves a mount's open files.  Where it can, a method hands on another's coroutine, which saves one of its own."""

    def __init__(
        self,
        handles: dict[int, Handle],
        numbers: Iterator[int],
        layer: FileLayer,
        ranges: Ranges,
        pages: KernelPages,
        set_id: SetIdBits,
        *,
        has_roots: bool,
    ) -> None:
        self._handles, self._numbers, self._has_roots = handles, numbers, has_roots
        self._layer, self._ranges, self._pages, self._set_id = layer, ranges, pages, set_id
        self._openers: dict[int, int] = {}
        """The threads that have opened the handles that can map.  Most likely they wait for a mapping's pages."""
        self.direct: Final[set[int]] = set()
        """The numbers of the handles whose writes bypass the kernel's pages."""
        self.writers: Final[dict[OpenFile, set[int]]] = {}
        """The numbers of the handles for writing of which no descriptor has been closed yet."""

    def register(self, handle: Handle, thread: int, flags: int, *, is_new: bool = False) -> int:
        """Give a new handle the number by which the kernel will refer to it.

        A handle that only appends to replicated contents bypasses the pages, where an append would lie at a place at
        which it may not stay.  So does one that only fills a new local file, since that saves requests.  The kernel
        would refuse to map such a handle, and sends no fsync after its writes.
        """
        number = next(self._numbers)
        self._handles[number] = handle
        if handle.can_map:
            self._openers[number] = thread
        elif handle.writes and not flags & os.O_DSYNC:
            if is_new and not self._has_roots:
                self.direct.add(number)
                self._pages.unpaged.add(handle.file)
            elif handle.appends and handle.file.replicated is not None:
                self.direct.add(number)
        if handle.writes:
            self.writers.setdefault(handle.file, set()).add(number)
            in_kernel.written.setdefault(handle.file.object, set())
        return number

    def _stop_writing(self, handle: Handle, number: int) -> None:
        if writers := self.writers.get(handle.file):
            writers.discard(number)
            if not writers:
                del self.writers[handle.file]

    def read(self, request: Read) -> Answer[bytes]:
        handle = self._handles[request.fh]
        if handle.file.replicated is not None:
            return self._pages.read(handle, request.offset, request.size, reader_of(request.thread, request.fh))
        self._pages.unpaged.discard(handle.file)
        return self._layer.read(handle, request.offset, request.size)

    def write(self, request: Write) -> Answer[int]:
        handle = self._handles[request.fh]
        if request.mapped:
            return self._write_pages(handle, request)
        if handle.file.known.mode & SET_ID:
            return self._write_without_set_id(handle, request)
        return self._write(handle, request)

    async def _write_pages(self, handle: Handle, request: Write) -> int:
        with interruptible(self._openers.get(request.fh, 0)):
            return await self._layer.watch_pages(handle.file, self._write(handle, request))

    async def _write_without_set_id(self, handle: Handle, request: Write) -> int:
        await self._set_id.before_change(handle, request)
        return await self._write(handle, request)

    def _write(self, handle: Handle, request: Write) -> Answer[int]:
        direct = request.fh in self.direct
        write = self._pages.write_local if handle.file.replicated is None else self._pages.write
        writing = write(handle, request, direct)
        return self._synced(handle, writing) if direct and request.flags & os.O_DSYNC else writing

    async def _synced(self, handle: Handle, writing: Answer[int]) -> int:
        """Serve RWF_DSYNC or RWF_SYNC.  The kernel sends an fsync itself only after a write through its pages."""
        written = await writing
        self._pages.end_append(handle.file)
        await self._layer.fsync(handle)
        return written

    async def allocate(self, request: Allocate) -> None:
        handle = self._handles[request.fh]
        self._pages.end_append(handle.file)
        await self._set_id.before_change(handle, request)
        await self._ranges.allocate(handle, request.mode, request.offset, request.length)

    async def copy(self, request: Copy) -> int:
        source, target = self._handles[request.source_fh], self._handles[request.fh]
        await self._set_id.before_change(target, request)
        return await self._ranges.copy(source, request.source_offset, target, request.offset, request.length)

    async def seek(self, request: Seek) -> int:
        """The kernel sends what mappings have changed before it allocates or copies, but not before it seeks."""
        handle, offset, hole = self._handles[request.fh], request.offset, request.finds_hole
        found = await self._ranges.seek(handle, offset, hole=hole)
        if handle.file.can_be_mapped and found != (handle.file.size if hole else offset):
            await self._pages.write_back(handle.file)
            found = await self._ranges.seek(handle, offset, hole=hole)
        if found is None:
            raise StatusError(nfsstat3.NFS3ERR_NXIO)
        return found

    def flush(self, request: Flush, locks: MountLocks | None) -> Answer[None]:
        handle = self._handles[request.fh]
        self._stop_writing(handle, request.fh)  # here, since the release may come after the program's next call
        self._pages.returned(handle.file, request.thread)
        if locks is not None and handle.file.object in locks.owners:
            return locks.flush(handle.file.object, request.owner, self._layer.flush(handle))
        return self._layer.flush(handle)

    def fsync(self, fh: int) -> Answer[None]:
        self._pages.end_append(self._handles[fh].file)
        return self._layer.fsync(self._handles[fh])

    def release(self, fh: int, locks: MountLocks | None) -> Answer[None]:
        handle = self._handles.pop(fh)
        self._openers.pop(fh, None)
        if fh in self.direct:
            self.direct.remove(fh)
            self._pages.unpaged.discard(handle.file)
        self._stop_writing(handle, fh)
        if handle.file.handles == 1:
            in_kernel.written.pop(handle.file.object, None)
        if locks is not None and handle.file.object in locks.owners:
            locks.release(handle.file.object, fh)
        return self._layer.release(handle)
