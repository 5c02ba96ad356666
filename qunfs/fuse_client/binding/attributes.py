"""Attributes on their way to the kernel."""

import ctypes
import os
import stat
from typing import Final

import pyfuse3

from qunfs.nfs.types import fattr3, ftype3

BLOCK_BYTES: Final = 512
"""What st_blocks counts in."""

PREFERRED_BYTES: Final = 65_536
"""st_blksize: stdio writes in pieces of this size, and every piece is a request of its own."""

_MAJOR_MASK: Final = (1 << 12) - 1
_MINOR_MASK: Final = (1 << 20) - 1
"""What FUSE can tell of a device's numbers; RFC 1813 has two words for them."""

_FORMAT: Final = {
    ftype3.NF3REG: stat.S_IFREG,
    ftype3.NF3DIR: stat.S_IFDIR,
    ftype3.NF3BLK: stat.S_IFBLK,
    ftype3.NF3CHR: stat.S_IFCHR,
    ftype3.NF3LNK: stat.S_IFLNK,
    ftype3.NF3SOCK: stat.S_IFSOCK,
    ftype3.NF3FIFO: stat.S_IFIFO,
}

TYPE_OF_FORMAT: Final = {value: key for key, value in _FORMAT.items()}
"""ftype3 by the S_IFMT bits of a mode."""


def entry_attributes(attributes: fattr3, attr_timeout: float, entry_timeout: float = 0.0) -> pyfuse3.EntryAttributes:
    """fattr3 as the kernel wants it; time-outs in seconds.  The generation stays 0: ids are never used again."""
    kind, mode, nlink, uid, gid, size, used, rdev, _, obj, atime, mtime, ctime, _, _ = attributes
    entry = pyfuse3.EntryAttributes()
    entry.st_ino = obj
    entry.attr_timeout = attr_timeout
    entry.entry_timeout = entry_timeout
    entry.st_mode = _FORMAT[kind] | stat.S_IMODE(mode)
    entry.st_nlink = nlink
    entry.st_uid = uid
    entry.st_gid = gid
    major, minor = rdev
    entry.st_rdev = os.makedev(major & _MAJOR_MASK, minor & _MINOR_MASK)
    entry.st_size = size
    entry.st_blksize = PREFERRED_BYTES
    entry.st_blocks = -(-used // BLOCK_BYTES)
    entry.st_atime_ns = atime
    entry.st_mtime_ns = mtime
    entry.st_ctime_ns = ctime
    return entry


def unknown_entry(obj: int, kind: ftype3) -> pyfuse3.EntryAttributes:
    """A directory entry of which only type and an id are known, be it a made-up one: the kernel shows it, no more.

    It must not take it for news of the name, or it would drop what it has there for everybody, and detach what is
    mounted below.  It does nothing when the entry has no inode.  pyfuse3 sets that and the id that readdir(3) shows as
    one, so that the former is cleared where it is: at the beginning of the object's own data.
    """
    entry = pyfuse3.EntryAttributes()
    entry.st_ino = obj
    entry.st_mode = _FORMAT[kind]
    ctypes.c_uint64.from_address(id(entry) + object.__basicsize__).value = 0
    if entry.st_ino:
        raise RuntimeError("this release of pyfuse3 keeps inodes elsewhere: install the one that constraints.txt names")
    return entry
