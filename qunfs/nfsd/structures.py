"""The structures that NFS procedures share (RFC 1813, section 2.6), from and to XDR."""

import struct
from typing import Final

from qunfs.nfs.types import SET_TO_CLIENT_TIME, fattr3, ftype3, sattr3, time_how, wcc_data
from qunfs.nfsd.xdr import FALSE, TRUE, Reader
from qunfs.objects.attributes import ID_MAX

HANDLE_BYTES_MAX: Final = 64
TEXT_BYTES_MAX: Final = 8192
"""Of a name or a link's target.  Up to here the replicas refuse what is too long; beyond, it is garbage."""

_SECOND: Final = 1_000_000_000
_TIME_MAX: Final = (1 << 32) * _SECOND - 1
_FATTR: Final = struct.Struct(">5I2Q2I2Q6I")
_WCC_ATTR: Final = struct.Struct(">Q4I")
_DONT_CHANGE, _SERVER_TIME, _GIVEN_TIME = range(3)


def read_handle(reader: Reader) -> bytes:
    """nfs_fh3."""
    return reader.opaque(HANDLE_BYTES_MAX)


def read_place(reader: Reader) -> tuple[bytes, bytes]:
    """diropargs3: a directory's handle and a name."""
    return read_handle(reader), reader.opaque(TEXT_BYTES_MAX)


def read_time(reader: Reader) -> int:
    """nfstime3, in nanoseconds."""
    return reader.uint() * _SECOND + reader.at_most(_SECOND - 1)


def read_sattr(reader: Reader) -> sattr3:
    """sattr3."""
    mode, uid, gid = _read_word(reader), _read_word(reader), _read_word(reader)
    size = reader.hyper() if reader.boolean() else None
    return sattr3(mode, uid, gid, size, _read_new_time(reader), _read_new_time(reader))


def _read_word(reader: Reader) -> int | None:
    """Some clients pass on the -1 by which chown(2) leaves an id alone."""
    word = reader.uint() if reader.boolean() else None
    return None if word is None or word > ID_MAX else word


def _read_new_time(reader: Reader) -> int | time_how | None:
    how = reader.at_most(_GIVEN_TIME)
    if how == _DONT_CHANGE:
        return None
    return SET_TO_CLIENT_TIME if how == _SERVER_TIME else read_time(reader)  # this server is the replicas' client


def _time(ns: int) -> tuple[int, int]:
    """The nearest time from 1970 to 2106."""
    return divmod(min(max(ns, 0), _TIME_MAX), _SECOND)


def pack_fattr(attributes: fattr3, fsid: int) -> bytes:
    """fattr3."""
    a = attributes
    times = (*_time(a.atime), *_time(a.mtime), *_time(a.ctime))
    rdev = (0, 0) if a.type is ftype3.NF3REG else a.rdev  # a file has its notes there
    return _FATTR.pack(a.type, a.mode, max(a.nlink, 0), a.uid, a.gid, a.size, a.used, *rdev, fsid, a.fileid, *times)


def pack_post_op(attributes: fattr3 | None, fsid: int) -> bytes:
    """post_op_attr."""
    return FALSE if attributes is None else TRUE + pack_fattr(attributes, fsid)


def pack_wcc(wcc: wcc_data, fsid: int) -> bytes:
    """wcc_data."""
    old = wcc.before
    before = FALSE if old is None else TRUE + _WCC_ATTR.pack(old.size, *_time(old.mtime), *_time(old.ctime))
    return before + pack_post_op(wcc.after, fsid)
