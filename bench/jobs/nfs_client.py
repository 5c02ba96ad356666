"""A minimal NFSv3 client: one connection on loopback, one call at a time, and no cache."""

import os
import secrets
import socket
from enum import Enum
from typing import Final

from qunfs.nfs.types import createmode3, nfsstat3
from qunfs.nfsd.record_marking import RecordDecoder, marked
from qunfs.nfsd.rpc import AUTH_NONE, AUTH_SYS, CALL, REPLY, VERSION
from qunfs.nfsd.structures import read_handle
from qunfs.nfsd.xdr import FALSE, TRUE, Reader, opaque, uint, uints
from qunfs.protocol.model.errors import LocalError

_RECEIVE_BYTES: Final = 16 * 1024
_ACCEPTED: Final = uints(REPLY, 0, AUTH_NONE, 0, 0)
"""The RPC header that follows the xid in the reply to a successfully executed call."""


class _Procedure(Enum):
    """The numbers of a procedure's program, of its version, and of itself."""

    MNT = (100005, 3, 1)
    GETATTR = (100003, 3, 1)
    CREATE = (100003, 3, 8)


class NfsClient:
    """A client of one exported directory.  Its methods block, and raise LocalError or OSError."""

    def __init__(self, link: socket.socket, export: str) -> None:
        self._link = link
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._decoder = RecordDecoder()
        self._xid = secrets.randbits(31)
        # AUTH_SYS credentials: stamp, machine name, uid, gid, and an empty list of further groups.
        user = uint(0) + opaque(b"bench") + uints(os.getuid(), os.getgid(), 0)
        self._caller = uint(AUTH_SYS) + opaque(user) + uints(AUTH_NONE, 0)
        self._directory = read_handle(self._call(_Procedure.MNT, opaque(os.fsencode(export))))

    def create(self, name: str, mode: int) -> bytes:
        """Create an empty file, and return its handle."""
        only_mode = TRUE + uint(mode) + 5 * FALSE
        where = opaque(self._directory) + opaque(name.encode())
        reply = self._call(_Procedure.CREATE, where + uint(createmode3.GUARDED) + only_mode)
        if not reply.boolean():
            raise LocalError("CREATE was answered without a handle")
        return read_handle(reply)

    def require_mode(self, handle: bytes, mode: int) -> None:
        """Get a file's attributes, and raise LocalError unless it has this mode."""
        reply = self._call(_Procedure.GETATTR, opaque(handle))
        _type = reply.uint()
        if (reported := reply.uint()) != mode:
            raise LocalError(f"a file has the mode {mode:o}, but the server reports {reported:o}")

    def _call(self, procedure: _Procedure, arguments: bytes) -> Reader:
        """Make a call, and return a reader that is positioned after the status."""
        self._xid += 1
        self._link.sendall(marked(uints(self._xid, CALL, VERSION, *procedure.value) + self._caller + arguments))
        while (record := self._decoder.take_untrusted()) is None:
            if not (data := self._link.recv(_RECEIVE_BYTES)):
                raise LocalError("the NFS server has closed the connection")
            self._decoder.feed(data)
        expected = uint(self._xid) + _ACCEPTED
        if not record.startswith(expected):
            raise LocalError(f"the NFS server has not accepted {procedure.name}")
        reply = Reader(record.removeprefix(expected))
        if status := reply.uint():
            name = next((known.name for known in nfsstat3 if known == status), status)
            raise LocalError(f"{procedure.name} was answered with {name}")
        return reply
