"""Make sure that a file can be overwritten on a full disk, where XFS and btrfs differ from ext4.

A full XFS refuses to preallocate even the blocks that a file already has, so :func:`allocated_prefix` asks for them.
btrfs needs a new block for every write unless the file has the attribute NOCOW, which :func:`disable_copy_on_write`
sets.  It is not set on the directory, because other files there should keep the checksums that it turns off.
"""

import errno
import fcntl
import logging
import os
import shutil
import stat
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs.base import btrfs
from qunfs.base.paths import replacing, sync_directory

log = logging.getLogger("qunfs.server")

_FS_IOC_FIEMAP: Final = 0xC020660B
_FIEMAP: Final = struct.Struct("QQIII4x")
"""The start and length of a range, flags, the number of extents returned, and the number that the buffer can hold."""
_FIEMAP_EXTENT: Final = struct.Struct("Q8xQ32x")
"""An extent's offset in the file, and its length."""
_EXTENTS_AT_ONCE: Final = 256
_LEFT_FREE_BYTES: Final = 1 << 20
"""Disk space that a copy leaves free, for the small files that come after it."""


def allocated_prefix(file: int) -> int:
    """Return the offset up to which every byte of a file has a disk block, or 0 if the file system does not tell."""
    size = os.fstat(file).st_size
    end = 0
    with suppress(OSError):
        for offset, length in _extents(file, size):
            if offset > end:
                break
            end = offset + length
    return min(end, size)


def _extents(file: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the offsets and lengths of a file's extents, including preallocated ones.  Raises OSError."""
    start = 0
    while start < size:
        buffer = bytearray(_FIEMAP.pack(start, size - start, 0, 0, _EXTENTS_AT_ONCE))
        buffer += bytes(_EXTENTS_AT_ONCE * _FIEMAP_EXTENT.size)
        fcntl.ioctl(file, _FS_IOC_FIEMAP, buffer)
        count = _FIEMAP.unpack_from(buffer)[3]
        if not count:
            return
        for offset, length in _FIEMAP_EXTENT.iter_unpack(buffer[_FIEMAP.size :][: count * _FIEMAP_EXTENT.size]):
            yield offset, length
            start = offset + length


def disable_copy_on_write(path: Path) -> None:
    """Have btrfs overwrite a file in place, creating it if it is missing.  Call this before opening the file.

    Only an empty file can get the attribute, so any other is replaced by a copy.  If the disk has no space for that,
    the file stays as it is until the next call.  Raises OSError, also if such a file could not be written at all.
    """
    path = path.resolve()
    if not is_on_btrfs(path.parent):
        return
    with open(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "rb") as file:
        if btrfs.is_nocow(file.fileno()):
            return
        if not os.fstat(file.fileno()).st_size:
            btrfs.set_nocow(file.fileno())
            return
        try:
            _replace_with_copy(path, file.fileno())
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            # Test whether the file can be written at all, by rewriting one byte.  On a full disk, pwrite raises an
            # error, whereas a write through a memory map would kill the process.
            os.pwrite(file.fileno(), os.pread(file.fileno(), 1, 0), 0)
            log.warning(
                "btrfs has no space for a copy of %s, so a full disk will stop this server: free %d MB or more there, "
                "and start the server again",
                path,
                _bytes_to_copy(file.fileno()) // 10**6 + 1,
            )


def is_on_btrfs(directory: Path) -> bool:
    """Return whether a directory lies on btrfs."""
    return btrfs.uuid_of(directory) is not None


def _bytes_to_copy(file: int) -> int:
    return os.fstat(file).st_blocks * 512 + _LEFT_FREE_BYTES


def _replace_with_copy(path: Path, old: int) -> None:
    """Atomically replace a file with a NOCOW copy that has the same holes, preallocation, owner and mode."""
    status = os.fstat(old)
    with replacing(path, "nocow") as draft:
        draft.unlink(missing_ok=True)
        if shutil.disk_usage(path.parent).free < _bytes_to_copy(old):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.fsync(old)  # Only then do the extents show everything that was written through a memory map.
        with draft.open("xb", buffering=0) as file:
            new = file.fileno()
            os.fchmod(new, stat.S_IMODE(status.st_mode))
            btrfs.set_nocow(new)
            for offset, length in _extents(old, status.st_size):
                _copy_range(old, new, offset, min(offset + length, status.st_size))
            os.ftruncate(new, status.st_size)
            with suppress(PermissionError):
                os.fchown(new, status.st_uid, status.st_gid)
            os.fsync(new)
    sync_directory(path.parent)


def _copy_range(old: int, new: int, start: int, end: int) -> None:
    os.lseek(new, start, os.SEEK_SET)
    while start < end:
        count = os.sendfile(new, old, start, end - start)
        if not count:
            return
        start += count
