"""The file types and status codes of RFC 1813, and the limits on names, links, sizes and extended attributes.

The limits are part of the methods' version: replicas with different limits would give different answers.
"""

from enum import IntEnum
from typing import Final

NAME_MAX: Final = 255
"""Maximum length of a file name in bytes, as on local file systems."""

PATH_MAX: Final = 4096
"""Maximum length of a symlink's target in bytes.  As on Linux, it includes the terminating NUL."""

LINK_MAX: Final = 65_000
"""Maximum number of hard links to one file, as on ext4."""

SUBDIRECTORIES_MAX: Final = (1 << 31) - 3
"""Maximum number of subdirectories, which keeps a directory's link count within a signed 32-bit integer."""

VERSION_END: Final = 1 << 62
"""Exclusive upper bound of the version of a file's local contents."""
VERSION_SYNCED: Final = 1 << 21
"""The flag in such a version which shows that it is on the writer's disk."""
COOKIE_MAX: Final = (1 << 63) - 1
"""Upper limit of READDIR cookies, which pass through the kernel as signed 64-bit offsets."""

FILE_BYTES_MAX: Final = (1 << 63) - 1
"""Maximum file size.  Sizes pass through the kernel as signed 64-bit offsets."""

TIME_MIN: Final = -(1 << 63)
TIME_MAX: Final = (1 << 63) - 1
"""Range of timestamps: signed 64-bit nanoseconds since the epoch, which covers the years 1677 to 2262."""

XATTR_NAME_MAX: Final = 255
"""Maximum length of an extended attribute's name in bytes, as on Linux."""

XATTR_BYTES_MAX: Final = 60 * 1024
"""Maximum size of one extended attribute's value.  With its framing it must fit into Limits.argument_bytes_max."""

XATTRS_BYTES_MAX: Final = 64 * 1024
"""Maximum total size of one object's extended attributes, names included.  Every SETXATTR recomputes the total."""

VERIFIER_BYTES: Final = 8
"""Length of an exclusive CREATE's verifier (createverf3, RFC 1813, section 2.4)."""

HOLE_BYTES: Final = 256 * 1024
"""The unit in which the holes of a sparse file are counted: one block."""

STORE_BYTES: Final = 16
"""Length of the UUID of a contents store, the place where a file's bytes are kept (such as a mount's local folder)."""

REPLICATED: Final = b"\xff" * STORE_BYTES
"""The store id which means that a file's contents are on the cluster's block servers."""


class ftype3(IntEnum):
    """File types (RFC 1813, section 2.6)."""

    NF3REG = 1
    NF3DIR = 2
    NF3BLK = 3
    NF3CHR = 4
    NF3LNK = 5
    NF3SOCK = 6
    NF3FIFO = 7


class nfsstat3(IntEnum):
    """Status codes (RFC 1813, section 2.6).  The codes for extended attributes are from RFC 8276."""

    NFS3_OK = 0
    NFS3ERR_PERM = 1
    NFS3ERR_NOENT = 2
    NFS3ERR_IO = 5
    NFS3ERR_NXIO = 6
    NFS3ERR_ACCES = 13
    NFS3ERR_EXIST = 17
    NFS3ERR_XDEV = 18
    NFS3ERR_NODEV = 19
    NFS3ERR_NOTDIR = 20
    NFS3ERR_ISDIR = 21
    NFS3ERR_INVAL = 22
    NFS3ERR_FBIG = 27
    NFS3ERR_NOSPC = 28
    NFS3ERR_ROFS = 30
    NFS3ERR_MLINK = 31
    NFS3ERR_NAMETOOLONG = 63
    NFS3ERR_NOTEMPTY = 66
    NFS3ERR_DQUOT = 69
    NFS3ERR_STALE = 70
    NFS3ERR_REMOTE = 71
    NFS3ERR_BADHANDLE = 10001
    NFS3ERR_NOT_SYNC = 10002
    NFS3ERR_BAD_COOKIE = 10003
    NFS3ERR_NOTSUPP = 10004
    NFS3ERR_TOOSMALL = 10005
    NFS3ERR_SERVERFAULT = 10006
    NFS3ERR_BADTYPE = 10007
    NFS3ERR_JUKEBOX = 10008
    NFS4ERR_NOXATTR = 10095
    NFS4ERR_XATTR2BIG = 10096
    RETRY = 20000
    """Internal status that programs never see: what the caller read earlier is out of date.

    An update's argument includes whatever the client read to build it.  Otherwise a resent update might, for example,
    remove a file that has since taken the name.  The answer carries the current values, and the client starts over.
    """
