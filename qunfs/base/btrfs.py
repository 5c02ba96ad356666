"""Recognize btrfs, and turn off its copy-on-write for a file (the attribute NOCOW).

With copy-on-write, even overwriting a file needs free space.  Files that must stay writable on a full disk, such as a
replica's database and its record in ``DIR/run``, therefore get NOCOW.
"""

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs.base.paths import descriptor_of

NOT_INLINE_BYTES: Final = 4096
"""btrfs may keep a smaller file in its metadata, where it cannot be overwritten on a full disk."""

_BTRFS_IOC_FS_INFO: Final = 0x8400941F
_FS_INFO: Final = struct.Struct("16x16s992x")
"""``struct btrfs_ioctl_fs_info_args``, of which only the file system's UUID is unpacked."""
_FS_IOC_GETFLAGS: Final = 0x80086601
_FS_IOC_SETFLAGS: Final = 0x40086602
_FLAGS: Final = struct.Struct("I4x")
_FS_NOCOW_FL: Final = 0x00800000


def uuid_of(directory: Path) -> bytes | None:
    """Return the UUID of the btrfs that holds a directory, or None if it lies on another file system."""
    with descriptor_of(directory, os.O_RDONLY) as opened, suppress(OSError):
        return bytes(_FS_INFO.unpack(fcntl.ioctl(opened, _BTRFS_IOC_FS_INFO, bytes(_FS_INFO.size)))[0])
    return None


def is_nocow(file: int) -> bool:
    """Return whether a file on btrfs is overwritten in place.  Raises OSError."""
    return bool(_FLAGS.unpack(fcntl.ioctl(file, _FS_IOC_GETFLAGS, bytes(_FLAGS.size)))[0] & _FS_NOCOW_FL)


def set_nocow(file: int) -> None:
    """Have an empty file on btrfs overwritten in place.  Raises OSError."""
    fcntl.ioctl(file, _FS_IOC_SETFLAGS, _FLAGS.pack(0))  # It may have inherited compression, which excludes NOCOW.
    fcntl.ioctl(file, _FS_IOC_SETFLAGS, _FLAGS.pack(_FS_NOCOW_FL))
