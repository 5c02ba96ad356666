"""ONC RPC (RFC 5531): from a call's bytes to its procedure, and from the result to a reply's bytes."""

import logging
import struct
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import IntEnum
from ipaddress import IPv4Address, IPv6Address
from types import MappingProxyType
from typing import Final, NamedTuple

from qunfs.nfsd.arrival import NEVER_LATE, Arrival, Late
from qunfs.nfsd.xdr import Garbage, Reader, uints
from qunfs.protocol.model.operation import Credentials

log = logging.getLogger("qunfs.nfs")

VERSION: Final = 2
CALL: Final = 0
REPLY: Final = 1
AUTH_NONE: Final = 0
AUTH_SYS: Final = 1
_MSG_ACCEPTED: Final = 0
_MSG_DENIED: Final = 1
_RPC_MISMATCH: Final = 0
_AUTH_ERROR: Final = 1
_AUTH_BADCRED: Final = 1
_AUTH_TOOWEAK: Final = 5
_AUTH_BYTES_MAX: Final = 400
_MACHINE_BYTES_MAX: Final = 255
_GROUPS_MAX: Final = 16
_PRIVILEGED_PORTS: Final = 1024
_CALLED: Final = struct.Struct(">12x3I")
"""Program, version and procedure in a call's header."""

Address = IPv4Address | IPv6Address


class accept_stat(IntEnum):
    """What became of a call that was accepted."""

    SUCCESS = 0
    PROG_UNAVAIL = 1
    PROG_MISMATCH = 2
    PROC_UNAVAIL = 3
    GARBAGE_ARGS = 4
    SYSTEM_ERR = 5


class Peer(NamedTuple):
    """Where a call comes from."""

    address: Address
    port: int
    uid: int | None = None
    """The user of this machine who calls, where only some are served."""
    local: Address | None = None
    """The address of this machine that was called."""

    @property
    def is_privileged(self) -> bool:
        """Whether only the client's superuser can use that port."""
        return self.port < _PRIVILEGED_PORTS


class RpcCall(NamedTuple):
    """A call whose header has been read."""

    peer: Peer
    xid: int
    procedure: int
    machine: bytes
    """What the client calls itself."""
    credentials: Credentials | None
    """As claimed; None for AUTH_NONE."""
    arguments: Reader
    arrival: Arrival = NEVER_LATE

    @property
    def uid(self) -> int | None:
        """The user as claimed, before an export maps it."""
        return self.credentials.uid if self.credentials else None


Procedure = Callable[[RpcCall], Awaitable[bytes]]
"""Gives the encoded result.  It reads all its arguments, which may raise Garbage, before it does anything."""


class Program(NamedTuple):
    """One version of a program.  Procedure 0, NULL, goes without saying."""

    number: int
    version: int
    procedures: Mapping[int, Procedure]
    long_replies: Mapping[int, Callable[[Reader], int]] = MappingProxyType({})
    """For procedures that may answer with more than a few hundred bytes: how many, going by their arguments."""
    refusals: Mapping[int, bytes] = MappingProxyType({})
    """Results for strangers.  Other procedures are denied to them by RPC."""


class Dispatcher:
    """The programs on one port."""

    def __init__(self, programs: Sequence[Program]) -> None:
        self._programs = {(program.number, program.version): program for program in programs}

    def reply_bytes_untrusted(self, head: bytes) -> int:
        """The room for the reply to a message that begins so; none for a short one."""
        if len(head) < _CALLED.size:
            return 0
        number, version, procedure = _CALLED.unpack_from(head)
        program = self._programs.get((number, version))
        if program is None or procedure not in program.long_replies:
            return 0
        reader = Reader(head[_CALLED.size :])
        try:
            skip_verifier(reader)  # a credential has the same form
            skip_verifier(reader)
            return program.long_replies[procedure](reader)
        except Garbage:
            return 0

    async def answer_untrusted(
        self, record: bytes, peer: Peer, admitted: bool = True, arrival: Arrival | None = None
    ) -> bytes:
        """The reply to a message that arrived then, or now.  Raises Late, and Garbage if that is no call at all."""
        reader = Reader(record)
        xid = reader.uint()
        if reader.uint() != CALL:
            raise Garbage("not an RPC call")
        if reader.uint() != VERSION:
            return uints(xid, REPLY, _MSG_DENIED, _RPC_MISMATCH, VERSION, VERSION)
        number, version, procedure = reader.uint(), reader.uint(), reader.uint()
        try:
            machine, credentials = _caller(reader)
        except Garbage:
            return uints(xid, REPLY, _MSG_DENIED, _AUTH_ERROR, _AUTH_BADCRED)
        if procedure and not admitted:  # NULL tells nothing, and a client that is denied it may not say why
            return self._refusal(xid, number, version, procedure)
        call = RpcCall(peer, xid, procedure, machine, credentials, reader, arrival or Arrival.now())
        status, result = await self._run(number, version, call)
        return uints(xid, REPLY, _MSG_ACCEPTED, AUTH_NONE, 0, status) + result

    def _refusal(self, xid: int, number: int, version: int, procedure: int) -> bytes:
        """Linux makes EACCES of it at once."""
        program = self._programs.get((number, version))
        if program is None or procedure not in program.refusals:
            return uints(xid, REPLY, _MSG_DENIED, _AUTH_ERROR, _AUTH_TOOWEAK)
        return uints(xid, REPLY, _MSG_ACCEPTED, AUTH_NONE, 0, accept_stat.SUCCESS) + program.refusals[procedure]

    async def _run(self, number: int, version: int, call: RpcCall) -> tuple[accept_stat, bytes]:
        program = self._programs.get((number, version))
        if program is None:
            versions = [served for known, served in self._programs if known == number]
            if not versions:
                return accept_stat.PROG_UNAVAIL, b""
            return accept_stat.PROG_MISMATCH, uints(min(versions), max(versions))
        procedure = program.procedures.get(call.procedure)
        if procedure is None:
            return accept_stat.PROC_UNAVAIL if call.procedure else accept_stat.SUCCESS, b""
        try:
            return accept_stat.SUCCESS, await procedure(call)
        except Garbage:
            return accept_stat.GARBAGE_ARGS, b""
        except Late:
            raise
        except Exception:  # a bug may cost one call, but not the server
            log.exception("procedure %d of program %d failed", call.procedure, number)
            return accept_stat.SYSTEM_ERR, b""


def skip_verifier(reader: Reader) -> None:
    """That of a call or a reply: with AUTH_NONE and AUTH_SYS it proves nothing."""
    reader.uint()
    reader.opaque(_AUTH_BYTES_MAX)


def _caller(reader: Reader) -> tuple[bytes, Credentials | None]:
    """Read credential and verifier (RFC 5531, appendix A)."""
    flavor, body = reader.at_most(AUTH_SYS), Reader(reader.opaque(_AUTH_BYTES_MAX))
    skip_verifier(reader)
    if flavor == AUTH_NONE:
        return b"", None
    body.uint()  # the stamp
    machine, uid, gid = body.opaque(_MACHINE_BYTES_MAX), body.uint(), body.uint()
    return machine, Credentials(uid, gid, tuple([body.uint() for _ in range(body.at_most(_GROUPS_MAX))]))
