"""Operations on byte ranges of a file: SEEK_HOLE and SEEK_DATA, fallocate(2) and copy_file_range(2).

Every change goes through ``FileLayer.write``, so all rules for writes apply.  In replicated files, zeros are not stored
and identical blocks are stored once.  Writing zeros therefore makes holes, and a copy shares the blocks of its source,
except across a volume's border.  The copy still uploads those blocks again, which keeps gc from deleting them.
"""

from enum import IntFlag
from functools import partial
from typing import Final

import trio

from qunfs.client.vfs.errors import FAILURES, StatusError
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.open_file import Handle
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import nfsstat3

COPIED_MAX: Final = 64 * 1024 * 1024
"""Maximum number of data bytes per copy_file_range(2) call, so that the calling program can receive signals."""
_STEP_BYTES: Final = 4 * BLOCK_BYTES


class FallocateMode(IntFlag):
    """The mode flags of fallocate(2).  Without PUNCH_HOLE or ZERO_RANGE, the call reserves space."""

    KEEP_SIZE = 0x01
    PUNCH_HOLE = 0x02
    ZERO_RANGE = 0x10


class RangeOperations:
    """Hole seeking, fallocate(2) and copy_file_range(2) for one mount.  The methods raise StatusError and OSError."""

    def __init__(self, layer: FileLayer, files: FileTable) -> None:
        self._layer = layer
        self._contents = layer.contents
        self._files = files

    # --- finding holes ------------------------------------------------------------------------------------------------

    async def seek(self, handle: Handle, offset: int, *, hole: bool) -> int | None:
        """Return the offset of the next hole if ``hole`` is true, or else of the next data.  None means ENXIO."""
        file = handle.file
        if self._contents.may_be_outdated(file):  # Another mount may have filled what looks like a hole here.
            await self._contents.refresh(file, handle.credentials)
        size = file.size
        if 0 <= offset < size:
            data = await self._first_data(handle, offset, size)
            if hole:
                return data.stop if data.start == offset else offset
            if data:
                return data.start
        return None

    async def _first_data(self, handle: Handle, start: int, end: int) -> range:
        self._files.require_here(handle.file)
        data = await self._contents.first_data(handle.file, start, end)
        await self._layer.admit(handle)  # Finding a hole counts as a read, so the user's file locks must be held.
        return data

    # --- changing -----------------------------------------------------------------------------------------------------

    async def allocate(self, handle: Handle, mode: int, offset: int, length: int) -> None:
        """Handle fallocate(2).  Block servers cannot reserve space, so for them this only checks the free space."""
        file = handle.file
        action = mode & ~int(FallocateMode.KEEP_SIZE)
        end = offset + length
        if action not in (0, FallocateMode.PUNCH_HOLE, FallocateMode.ZERO_RANGE):
            raise StatusError(nfsstat3.NFS3ERR_NOTSUPP)
        await self._contents.refresh(file, handle.credentials)
        if action != FallocateMode.PUNCH_HOLE:
            # The range needs at least the part of it that lies beyond the end, and what the used space cannot cover.
            needed = max(min(length, end - file.size), length - file.known.used)
            if needed > 0:
                await self._contents.prepare_write(file, needed)
        is_on_disk = False

        def allocate_on_disk() -> None:
            nonlocal is_on_disk
            is_on_disk = self._contents.allocate(handle, action | FallocateMode.KEEP_SIZE, offset, length)

        await self._layer.write(handle, 0, b"", allocate_on_disk, appends=False)
        if action and not is_on_disk:
            await self._write_zeros(handle, offset, end)
        if not mode & FallocateMode.KEEP_SIZE:
            await self._extend(handle, end)
        if not is_on_disk:  # Only a commit turns zeros into holes and publishes the new size.
            await self._layer.commit(file)

    async def _extend(self, handle: Handle, size: int) -> None:
        """Extend a file to at least ``size`` with an empty write.

        A truncation would lose data if another mount has just made the file longer.
        """
        if size > handle.file.size:
            await self._layer.write(handle, 0, b"", partial(self._contents.write, handle, size, b""), appends=False)

    async def _write_zeros(self, handle: Handle, start: int, end: int) -> None:
        """Write zeros over all data in a range, and leave its holes alone."""
        while start < min(end, handle.file.size):
            data = await self._first_data(handle, start, min(end, handle.file.size))
            for step in _steps(data):
                await self._write(handle, step.start, bytes(len(step)))
            start = data.stop

    async def _write(self, handle: Handle, offset: int, data: bytes) -> None:
        await self._layer.write(handle, offset, data, appends=False)
        if len(data) >= BLOCK_BYTES:
            await trio.lowlevel.checkpoint()  # More large writes are likely to follow, so let other requests run.

    async def copy(self, source: Handle, offset: int, target: Handle, target_offset: int, length: int) -> int:
        """Handle copy_file_range(2), preserving holes.  Return the bytes copied, and raise only if there are none."""
        if self._contents.may_be_outdated(source.file):
            await self._contents.refresh(source.file, source.credentials)
        done = offset
        end = min(offset + length, source.file.size)
        shift = target_offset - offset
        left = COPIED_MAX
        try:
            while done < end and left > 0:
                data = await self._first_data(source, done, end)
                if done < data.start:  # The source has a hole here.
                    await self._contents.refresh(target.file, target.credentials)
                    await self._write_zeros(target, done + shift, data.start + shift)
                if not data:
                    await self._extend(target, end + shift)
                    done = end
                for step in _steps(data[:left]):
                    read = await self._layer.read(source, step.start, len(step))
                    if read:
                        await self._write(target, step.start + shift, read)
                        done = step.start + len(read)
                        left -= len(read)
                    if len(read) < len(step):
                        return done - offset
        except FAILURES:
            if done == offset:
                raise
        return done - offset


def _steps(data: range) -> list[range]:
    return [data[at : at + _STEP_BYTES] for at in range(0, len(data), _STEP_BYTES)]
