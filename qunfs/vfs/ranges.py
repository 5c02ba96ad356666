"""Calls on ranges of a file: finding holes, fallocate(2) and copy_file_range(2).

Whatever changes bytes goes through ``FileLayer.write``, so all rules for writes hold for it.  Replicated zeros are not
stored and equal blocks are stored once.  So writing zeros makes holes, and a copy shares the blocks of its source.  It
stores them again, which is what keeps the collector from deleting them.
"""

import ctypes
import errno
import os
from enum import IntFlag
from functools import partial
from typing import Final

import trio

from qunfs.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import nfsstat3
from qunfs.vfs.errors import FAILURES, GONE, StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle, OpenFile
from qunfs.vfs.roots import is_replicated, root_ctime

COPIED_MAX: Final = 64 * 1024 * 1024
"""A copy returns after so many bytes of data, so that its program gets its signals."""
_STEP_BYTES: Final = 4 * BLOCK_BYTES

_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class Mode(IntFlag):
    """The flags of fallocate(2).  Without PUNCH_HOLE or ZERO_RANGE that call reserves space."""

    KEEP_SIZE = 0x01
    PUNCH_HOLE = 0x02
    ZERO_RANGE = 0x10


class Ranges:
    """The calls on ranges for one mount.  They raise StatusError and OSError."""

    def __init__(self, layer: FileLayer, files: Files) -> None:
        self._layer, self._files = layer, files

    # --- finding holes ------------------------------------------------------------------------------------------------

    async def seek(self, handle: Handle, offset: int, *, hole: bool) -> int | None:
        """Return where the next hole or the next data begins, or None if only the end of the file comes."""
        file = handle.file
        if self._layer.outdated(file.object):
            await self._refresh(handle)
        size = file.size
        if 0 <= offset < size:
            data = await self._first_data(handle, offset, size)
            if hole:
                return data.stop if data.start == offset else offset
            if data:
                return data.start
        return None

    async def _refresh(self, handle: Handle) -> None:
        """Fetch the present root, since another mount may have filled what looks like a hole here."""
        try:
            if is_replicated(handle.file):
                await self._layer.know(handle.file, handle.credentials)
        except StatusError as error:
            if error.status not in GONE:
                raise
            self._files.removed_elsewhere(handle.file)

    async def _first_data(self, handle: Handle, start: int, end: int) -> range:
        """Return the first run of data in a range, or an empty one at its end.  In doubt, all is data."""
        file = handle.file
        self._files.require_here(file)
        if not is_replicated(file):
            data = _first_local_data(file, start, end)
        elif file.draft is None or not _has_present_root(file):
            data = range(start, end)
        else:
            blocks = await file.draft.first_data(range(start // BLOCK_BYTES, -(-end // BLOCK_BYTES)))
            data = range(min(max(start, blocks.start * BLOCK_BYTES), end), min(blocks.stop * BLOCK_BYTES, end))
        await self._layer.admit(handle)  # finding a hole is reading its zeros
        return data

    # --- changing -----------------------------------------------------------------------------------------------------

    async def allocate(self, handle: Handle, mode: int, offset: int, length: int) -> None:
        """Serve fallocate(2).  Block servers set nothing aside, so to reserve is only to check their space."""
        file, action, end = handle.file, mode & ~int(Mode.KEEP_SIZE), offset + length
        if action not in (0, Mode.PUNCH_HOLE, Mode.ZERO_RANGE):
            raise StatusError(nfsstat3.NFS3ERR_NOTSUPP)
        await self._refresh(handle)
        if action != Mode.PUNCH_HOLE and (needed := max(min(length, end - file.size), length - file.known.used)) > 0:
            await self._layer.require_space(file, needed)
        if not is_replicated(file):
            await self._layer.change_in_folder(handle, partial(_fallocate, action | Mode.KEEP_SIZE, offset, length))
        elif action:
            await self._write_zeros(handle, offset, end)
        if not mode & Mode.KEEP_SIZE:
            await self._layer.extend(handle, end)
        if is_replicated(file):  # Only a commit makes holes of zeros, and shows others the size.
            await self._layer.commit(file)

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
            await trio.lowlevel.checkpoint()  # more is likely to follow, and other requests must not wait for all

    async def copy(self, source: Handle, offset: int, target: Handle, target_offset: int, length: int) -> int:
        """Serve copy_file_range(2), and keep holes.  Return how many bytes are copied, and fail only if none is."""
        if self._layer.outdated(source.file.object):
            await self._refresh(source)
        done, end, shift, left = offset, min(offset + length, source.file.size), target_offset - offset, COPIED_MAX
        try:
            while done < end and left > 0:
                data = await self._first_data(source, done, end)
                if done < data.start:
                    await self._refresh(target)
                    await self._write_zeros(target, done + shift, data.start + shift)
                if not data:
                    await self._layer.extend(target, end + shift)
                    done = end
                for step in _steps(data[:left]):
                    read = await self._layer.read(source, step.start, len(step))
                    if read:
                        await self._write(target, step.start + shift, read)
                        done, left = step.start + len(read), left - len(read)
                    if len(read) < len(step):
                        return done - offset
        except FAILURES:
            if done == offset:
                raise
        return done - offset


def _steps(data: range) -> list[range]:
    return [data[at : at + _STEP_BYTES] for at in range(0, len(data), _STEP_BYTES)]


def _has_present_root(file: OpenFile) -> bool:
    """stat(2) may have shown a newer size, also while the root was being fetched."""
    return root_ctime(file) is not None if file.removed else root_ctime(file) == file.known.ctime


def _first_local_data(file: OpenFile, start: int, end: int) -> range:
    fd = file.local.fd
    if fd is not None and os.fstat(fd).st_size >= end:
        try:
            start = min(os.lseek(fd, start, os.SEEK_DATA), end)
            return range(start, end if start == end else min(os.lseek(fd, start, os.SEEK_HOLE), end))
        except OSError as error:
            if error.errno == errno.ENXIO:
                return range(end, end)
    return range(start, end)


def _fallocate(mode: int, offset: int, length: int, fd: int) -> None:
    fallocate = getattr(_LIBC, "fallocate64", _LIBC.fallocate)
    if fallocate(fd, mode, ctypes.c_int64(offset), ctypes.c_int64(length)):
        code = ctypes.get_errno()
        raise StatusError(nfsstat3.NFS3ERR_NOTSUPP) if code == errno.EOPNOTSUPP else OSError(code, os.strerror(code))
