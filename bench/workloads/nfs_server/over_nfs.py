"""A minimal NFSv3 client: one connection, one call at a time, and no cache except the handles of its own files."""

import contextlib
import os
import secrets
import socket
from enum import IntEnum
from typing import Final, NamedTuple

from qunfs.bench.workloads.nfs_server.namespaces import socket_beside
from qunfs.nfs.types import createmode3, nfsstat3
from qunfs.nfsd.record_marking import DATA_BYTES_MAX, RecordDecoder, marked
from qunfs.nfsd.rpc import AUTH_NONE, AUTH_SYS, CALL, REPLY, VERSION
from qunfs.nfsd.structures import read_handle
from qunfs.nfsd.xdr import FALSE, TRUE, Reader, hyper, opaque, uint, uints
from qunfs.protocol.model.errors import LocalError

_NFS_V3: Final = (100003, 3)
"""The RPC program number and version."""
_MOUNT_V3: Final = (100005, 3)
_FILE_SYNC: Final = 2
_FATTR_BYTES: Final = 84
_BEFORE_SIZE_BYTES: Final = 20
"""Offset of the size in a fattr3, after the type, mode, link count, uid and gid."""
_WCC_ATTR_BYTES: Final = 24
_RECEIVE_BYTES: Final = 16 * 1024
_ACCEPTED: Final = uints(REPLY, 0, AUTH_NONE, 0, 0)
"""The RPC header that follows the xid in the reply to a successfully executed call."""


class _MountProcedure(IntEnum):
    MNT = 1


class _NfsProcedure(IntEnum):
    GETATTR = 1
    LOOKUP = 3
    READ = 6
    WRITE = 7
    CREATE = 8
    MKDIR = 9
    REMOVE = 12


class Address(NamedTuple):
    """A server's NFS and MOUNT ports on loopback.  ``network`` is a pid in its network namespace, or 0 for ours."""

    port: int
    mount_port: int
    network: int = 0


class _Connection:
    def __init__(self, network: int, port: int, program: tuple[int, int]) -> None:
        self._socket = socket_beside(network) if network else socket.socket()
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.connect(("127.0.0.1", port))
        self._decoder = RecordDecoder()
        self._xid = secrets.randbits(31)
        self._program = uints(CALL, VERSION, *program)
        # AUTH_SYS credentials: stamp, machine name, uid, gid, and an empty list of further groups.
        user = uint(0) + opaque(b"bench") + uints(os.getuid(), os.getgid(), 0)
        self._caller = uint(AUTH_SYS) + opaque(user) + uints(AUTH_NONE, 0)

    def call(self, procedure: IntEnum, *arguments: bytes) -> Reader:
        """Make an RPC call, and return a reader positioned after the status.  Raises LocalError if the call fails."""
        self._xid += 1
        xid = uint(self._xid)
        self._socket.sendall(marked(b"".join((xid, self._program, uint(procedure), self._caller, *arguments))))
        reply = Reader(self._receive())
        expected = xid + _ACCEPTED
        if not reply.rest().startswith(expected):
            raise LocalError(f"the server has not accepted {procedure.name}")
        reply.fixed(len(expected))
        if status := reply.uint():
            name = next((known.name for known in nfsstat3 if known == status), status)
            raise LocalError(f"{procedure.name} was answered with {name}")
        return reply

    def _receive(self) -> bytes:
        while data := self._socket.recv(_RECEIVE_BYTES):
            self._decoder.feed(data)
            if (record := self._decoder.take_untrusted()) is not None:
                return record
        raise LocalError("the server has closed the connection")

    def close(self) -> None:
        self._socket.close()


class NfsDirectoryClient:
    """A :class:`qunfs.bench.workloads.nfs_server.workloads.Directory` that sends NFSv3 calls to a server."""

    def __init__(self, address: Address, export: str) -> None:
        with contextlib.closing(_Connection(address.network, address.mount_port, _MOUNT_V3)) as mounting:
            self._directory = opaque(read_handle(mounting.call(_MountProcedure.MNT, opaque(os.fsencode(export)))))
        self._server = _Connection(address.network, address.port, _NFS_V3)
        self._handles: dict[str, bytes] = {}

    def _diropargs(self, name: str) -> bytes:
        return self._directory + opaque(name.encode())

    def mkdir(self, name: str) -> None:
        self._server.call(_NfsProcedure.MKDIR, self._diropargs(name), _only_mode(0o755))

    def enter(self, name: str) -> None:
        self._directory = opaque(read_handle(self._server.call(_NfsProcedure.LOOKUP, self._diropargs(name))))

    def create(self, name: str, data: bytes) -> None:
        reply = self._server.call(
            _NfsProcedure.CREATE, self._diropargs(name), uint(createmode3.GUARDED), _only_mode(0o644)
        )
        if not reply.boolean():
            raise LocalError("CREATE was answered without a handle")
        self._handles[name] = opaque(read_handle(reply))
        if data:
            self._write(name, 0, data)

    def size(self, name: str) -> int:
        reply = self._server.call(_NfsProcedure.GETATTR, self._handles[name])
        reply.fixed(_BEFORE_SIZE_BYTES)
        return reply.hyper()

    def read(self, name: str) -> bytes:
        reply = self._server.call(_NfsProcedure.READ, self._handles[name], hyper(0), uint(self.size(name)))
        _skip_optional(reply, _FATTR_BYTES)
        _count = reply.uint()
        _eof = reply.boolean()
        return reply.opaque(DATA_BYTES_MAX)

    def append(self, name: str, data: bytes) -> None:
        self._write(name, self.size(name), data)

    def _write(self, name: str, offset: int, data: bytes) -> None:
        # The count and the stability level.  A reply repeats both if it has written all the data stably.
        all_and_stable = uints(len(data), _FILE_SYNC)
        reply = self._server.call(_NfsProcedure.WRITE, self._handles[name], hyper(offset), all_and_stable, opaque(data))
        _skip_optional(reply, _WCC_ATTR_BYTES)
        _skip_optional(reply, _FATTR_BYTES)
        if not reply.rest().startswith(all_and_stable):
            raise LocalError("a WRITE was cut short or not made stable")

    def remove(self, name: str) -> None:
        self._server.call(_NfsProcedure.REMOVE, self._diropargs(name))
        del self._handles[name]

    def close(self) -> None:
        self._server.close()


def _only_mode(mode: int) -> bytes:
    """Encode a sattr3 that sets only the mode."""
    return TRUE + uint(mode) + 5 * FALSE


def _skip_optional(reply: Reader, length: int) -> None:
    if reply.boolean():
        reply.fixed(length)
