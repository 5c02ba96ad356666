"""The kernel's LSEEK, FALLOCATE and COPY_FILE_RANGE, and its form of their answers."""

import os
import struct
from collections.abc import Mapping
from typing import Final

from qunfs.fuse_client.binding.hooks import Kind, current
from qunfs.fuse_client.binding.interrupts import interruptible
from qunfs.fuse_client.kernel_pages import KernelPages
from qunfs.fuse_client.set_id import SetIdBits
from qunfs.nfs.types import nfsstat3
from qunfs.vfs.errors import StatusError
from qunfs.vfs.open_file import Handle
from qunfs.vfs.ranges import Ranges

_FUSE_LSEEK_OUT: Final = struct.Struct("=q")
_FUSE_WRITE_OUT: Final = struct.Struct("=I4x")


class RangeRequests:
    """Of one mount."""

    def __init__(self, ranges: Ranges, pages: KernelPages, handles: Mapping[int, Handle], set_id: SetIdBits) -> None:
        self._ranges, self._pages, self._handles, self._set_id = ranges, pages, handles, set_id

    async def answer(self) -> bytes:
        """Serve the current request."""
        handle, offset, length = self._handles[current.fh], current.offset, current.length
        handle.caller = current.thread
        if current.kind == Kind.LSEEK:
            return _FUSE_LSEEK_OUT.pack(await self._seek(handle, offset, hole=current.flags == os.SEEK_HOLE))
        if current.kind == Kind.FALLOCATE:
            mode = current.flags
            await self._set_id.before_change(handle)
            await self._ranges.allocate(handle, mode, offset, length)
            return b""
        target, target_offset = self._handles[current.target_fh], current.target_offset
        target.caller = current.thread
        await self._set_id.before_change(target)
        return _FUSE_WRITE_OUT.pack(await self._ranges.copy(handle, offset, target, target_offset, length))

    async def _seek(self, handle: Handle, offset: int, *, hole: bool) -> int:
        """Before the other two requests the kernel sends what mappings have changed, but not before this one."""
        found = await self._ranges.seek(handle, offset, hole=hole)
        if handle.file.can_be_mapped and found != (handle.file.size if hole else offset):
            with interruptible(handle.caller, True):
                await self._pages.write_back(handle.file)
            found = await self._ranges.seek(handle, offset, hole=hole)
        if found is None:
            raise StatusError(nfsstat3.NFS3ERR_NXIO)
        return found
