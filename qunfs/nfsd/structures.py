"""XDR encoding and decoding of the structures that NFS procedures share (RFC 1813, section 2.6)."""

import struct
from typing import Final

from qunfs.nfs.types import SET_TO_CLIENT_TIME, fattr3, ftype3, sattr3, time_how, wcc_data
from qunfs.nfsd.xdr import FALSE, TRUE, Reader
from qunfs.objects.attributes import ID_MAX
from qunfs.objects.permissions import MODE_BITS

HANDLE_BYTES_MAX: Final = 64
TEXT_BYTES_MAX: Final = 8192
"""Maximum length of a name or symlink target that is decoded.

Anything longer is malformed input.  Up to this length, the replicas apply their own limits.
"""

_SECOND: Final = 1_000_000_000
_TIME_MAX: Final = (1 << 32) * _SECOND - 1
_FATTR: Final = struct.Struct(">5I2Q2I2Q6I")
"""Layout of ``fattr3``.

The fields are type, mode, nlink, uid and gid (5I); size and used (2Q); rdev (2I); fsid and fileid (2Q); and atime,
mtime and ctime, each as seconds and nanoseconds (6I).
"""
_WCC_ATTR: Final = struct.Struct(">Q4I")
"""Layout of ``wcc_attr``: the size, and then mtime and ctime, each as seconds and nanoseconds."""
_DONT_CHANGE, _SERVER_TIME, _GIVEN_TIME = range(3)


def read_handle(reader: Reader) -> bytes:
    """Decode a file handle (``nfs_fh3``)."""
    return reader.opaque(HANDLE_BYTES_MAX)


def read_place(reader: Reader) -> tuple[bytes, bytes]:
    """Decode a ``diropargs3``: a directory's handle and a name."""
    return read_handle(reader), reader.opaque(TEXT_BYTES_MAX)


def read_time(reader: Reader) -> int:
    """Decode an ``nfstime3`` into nanoseconds."""
    return reader.uint() * _SECOND + reader.at_most(_SECOND - 1)


def read_sattr(reader: Reader) -> sattr3:
    """Decode an ``sattr3``, the attributes to set."""
    mode = _read_optional_uint(reader)
    uid = _read_optional_uint(reader)
    gid = _read_optional_uint(reader)
    size = reader.hyper() if reader.boolean() else None
    mode = mode and mode & MODE_BITS  # The replicas would take upper bits for permissions that a umask has cleared.
    return sattr3(mode, uid, gid, size, _read_new_time(reader), _read_new_time(reader))


def _read_optional_uint(reader: Reader) -> int | None:
    """Decode an optional mode, uid or gid.  Treat -1 as absent, because some clients pass it on from chown(2)."""
    word = reader.uint() if reader.boolean() else None
    return None if word is None or word > ID_MAX else word


def _read_new_time(reader: Reader) -> int | time_how | None:
    how = reader.at_most(_GIVEN_TIME)
    if how == _DONT_CHANGE:
        return None
    # "Server time" means this NFS server's clock, and to the replicas this server is the client.
    return SET_TO_CLIENT_TIME if how == _SERVER_TIME else read_time(reader)


def _time(ns: int) -> tuple[int, int]:
    """Convert nanoseconds to (seconds, nanoseconds), clamped to the range of ``nfstime3`` (1970 to 2106)."""
    return divmod(min(max(ns, 0), _TIME_MAX), _SECOND)


def pack_fattr(attributes: fattr3, fsid: int) -> bytes:
    """Encode file attributes as an ``fattr3``."""
    a = attributes
    times = (*_time(a.atime), *_time(a.mtime), *_time(a.shown_ctime))
    # A regular file's rdev holds internal flags, such as the one for lost writes, so hide it.
    rdev = (0, 0) if a.type is ftype3.NF3REG else a.rdev
    return _FATTR.pack(a.type, a.mode, max(a.nlink, 0), a.uid, a.gid, a.size, a.used, *rdev, fsid, a.fileid, *times)


def pack_post_op(attributes: fattr3 | None, fsid: int) -> bytes:
    """Encode optional file attributes as a ``post_op_attr``."""
    return FALSE if attributes is None else TRUE + pack_fattr(attributes, fsid)


def pack_wcc(wcc: wcc_data, fsid: int) -> bytes:
    """Encode the attributes from before and after a change as ``wcc_data``."""
    old = wcc.before
    # The replicas do not say which ctime was shown before a change that left a mended one.
    if old is None or (wcc.after is not None and wcc.after.shown_ctime != wcc.after.ctime):
        return FALSE + pack_post_op(wcc.after, fsid)
    before = _WCC_ATTR.pack(old.size, *_time(old.mtime), *_time(old.ctime))
    return TRUE + before + pack_post_op(wcc.after, fsid)
