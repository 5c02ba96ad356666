"""Attributes on their way to and from the kernel."""

import ctypes
import os
import stat
from typing import Final, TypeAlias

import pyfuse3

from qunfs.nfs.types import fattr3, ftype3

BLOCK_BYTES: Final = 512
"""This is the unit of st_blocks."""

PREFERRED_BYTES: Final = 65_536
"""This is st_blksize.  stdio writes in pieces of this size, and every piece is a request of its own."""

_MAJOR_MASK: Final = (1 << 12) - 1
_MINOR_MASK: Final = (1 << 20) - 1
"""FUSE has only these bits for a device's numbers, while RFC 1813 has two words."""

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
"""This gives the ftype3 for the S_IFMT bits of a mode."""

_ATIME_NOW: Final = 1 << 7
_MTIME_NOW: Final = 1 << 8
"""These are flags of a SETATTR, which hooks.c puts into the unused st_nlink."""


Version: TypeAlias = tuple[int, int, int]
"""This is a mode, an owner and a group that an object has had at one time."""


class Permissions:
    """These are the modes, owners and groups by which the kernel checks callers, until it forgets their objects.

    The kernel ignores an answer that a write overlaps, unless it answers a SETATTR.  So it may still go by an earlier
    version: for an owner's rights at any time, and for the mode's rights while the file is being written.
    """

    def __init__(self) -> None:
        self.of: Final[dict[int, Version]] = {}
        self.former_owners: Final[dict[int, set[Version]]] = {}
        """These are the earlier versions of each object since its last SETATTR."""
        self.written: Final[dict[int, set[Version]]] = {}
        """These are the earlier versions of each open file since it was opened for writing."""

    def change(self, obj: int, new: Version) -> None:
        """Note that the kernel is given another mode, owner or group."""
        self._supersede(obj)
        self.of[obj] = new

    def given_back(self, obj: int) -> bool:
        """Note a FORGET, and return whether the kernel has dropped the object.  It also gives single lookups back."""
        if is_known := void_in_kernel(obj):
            self._supersede(obj)
        else:
            self.former_owners.pop(obj, None)
            self.written.pop(obj, None)
        self.of.pop(obj, None)
        return not is_known

    def _supersede(self, obj: int) -> None:
        if obj in self.of:
            self.former_owners.setdefault(obj, set()).add(self.of[obj])
            if obj in self.written:
                self.written[obj].add(self.of[obj])


in_kernel: Final = Permissions()
"""A process has one mount at most."""


def void_in_kernel(inode: int) -> bool:
    """Have the kernel ask for attributes again before it uses them.  Return whether it knows the inode."""
    try:
        pyfuse3.invalidate_inode(inode, attr_only=True)
    except OSError:
        return False
    return True


def times_set_to_now(wanted: pyfuse3.EntryAttributes) -> tuple[bool, bool]:
    """Return whether a SETATTR asks for the present as the atime and as the mtime.  pyfuse3 shows only a time."""
    return bool(wanted.st_nlink & _ATIME_NOW), bool(wanted.st_nlink & _MTIME_NOW)


def entry_attributes(attributes: fattr3, attr_timeout: float, entry_timeout: float = 0.0) -> pyfuse3.EntryAttributes:
    """Return attributes for the kernel, with time-outs in seconds.  The generation stays 0: no id is used twice."""
    kind, mode, nlink, uid, gid, size, used, rdev, _, obj, atime, mtime, ctime, _, _ = attributes
    if in_kernel.of.get(obj) != (mode, uid, gid):
        in_kernel.change(obj, (mode, uid, gid))
    entry = pyfuse3.EntryAttributes()
    entry.st_ino = obj
    entry.attr_timeout = attr_timeout
    entry.entry_timeout = entry_timeout
    entry.st_mode = _FORMAT[kind] | stat.S_IMODE(mode)
    entry.st_nlink = nlink
    entry.st_uid = uid
    entry.st_gid = gid
    if rdev != (0, 0):
        entry.st_rdev = os.makedev(rdev[0] & _MAJOR_MASK, rdev[1] & _MINOR_MASK)
    entry.st_size = size
    entry.st_blksize = PREFERRED_BYTES
    entry.st_blocks = -(-used // BLOCK_BYTES)
    entry.st_atime_ns = atime
    entry.st_mtime_ns = mtime
    entry.st_ctime_ns = ctime
    return entry


def unknown_entry(obj: int, kind: ftype3) -> pyfuse3.EntryAttributes:
    """Return a directory entry of which only the type and an id, perhaps a made-up one, are known.

    The kernel must only list it.  If it believed the entry, it would drop what it has under that name and detach what
    is mounted below.  It believes no entry whose node id is 0.
    """
    entry = pyfuse3.EntryAttributes()
    entry.st_ino = obj
    entry.st_mode = _FORMAT[kind]
    set_node_id(entry, 0)
    return entry


def set_node_id(entry: pyfuse3.EntryAttributes, node_id: int) -> None:
    """Change the node id of an entry, but not the inode number that programs see.

    pyfuse3 only sets both together, so this writes to the object's memory, where the node id comes first.
    """
    ctypes.c_uint64.from_address(id(entry) + object.__basicsize__).value = node_id
    if entry.st_ino != node_id:
        raise RuntimeError("this release of pyfuse3 keeps inodes elsewhere: install the one that constraints.txt names")
