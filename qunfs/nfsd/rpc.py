"""The server side of ONC RPC (RFC 5531): decode a call, dispatch it to its procedure, and encode the reply."""

import logging
import struct
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import IntEnum
from ipaddress import IPv4Address, IPv6Address
from typing import Final, NamedTuple

from qunfs.nfsd.arrival_times import NEVER_LATE, ArrivalTime, CallExpired
from qunfs.nfsd.xdr import DecodeError, Reader, uints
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
    """The status in the reply to an accepted call."""

    SUCCESS = 0
    PROG_UNAVAIL = 1
    PROG_MISMATCH = 2
    PROC_UNAVAIL = 3
    GARBAGE_ARGS = 4
    SYSTEM_ERR = 5


class Peer(NamedTuple):
    """The network endpoint that a call came from."""

    address: Address
    port: int
    uid: int | None = None
    """The local user who made the call.  Set only if the server is restricted to certain local users."""
    local: Address | None = None
    """The server address to which the call was sent."""

    @property
    def is_privileged(self) -> bool:
        """True if the source port is below 1024, which only the client's superuser can bind."""
        return self.port < _PRIVILEGED_PORTS


class RpcCall(NamedTuple):
    """An RPC call with its header decoded and its arguments still unread."""

    peer: Peer
    xid: int
    """The transaction id, which the reply echoes and a retransmission repeats."""
    procedure: int
    machine: bytes
    """The machine name that the client gives in its credential."""
    credentials: Credentials | None
    """The identity that the client claims, unverified.  None for AUTH_NONE."""
    arguments: Reader
    arrival: ArrivalTime = NEVER_LATE

    @property
    def uid(self) -> int | None:
        """The uid that the client claims, before any squashing.  None for AUTH_NONE."""
        return self.credentials.uid if self.credentials else None


Procedure = Callable[[RpcCall], Awaitable[bytes]]
"""An RPC handler, which returns the encoded result.

It must decode all its arguments, which may raise `DecodeError`, before it has any effect.
"""


class Program(NamedTuple):
    """One version of an RPC program.  Procedure 0 (NULL) is implicit."""

    number: int
    version: int
    procedures: Mapping[int, Procedure]
    long_replies: Mapping[int, Callable[[Reader], int]] = frozendict()
    """For procedures whose reply can exceed a few hundred bytes, a function from arguments to maximum reply size."""
    refusals: Mapping[int, bytes] = frozendict()
    """Encoded results for clients that are not admitted.  Other procedures give them an RPC authentication error."""


class Dispatcher:
    """A router of the RPC calls on one port to their programs."""

    def __init__(self, programs: Sequence[Program]) -> None:
        self._programs = {(program.number, program.version): program for program in programs}

    def reply_bytes_untrusted(self, head: bytes) -> int:
        """Return the bytes to reserve for the reply to a call that begins with ``head``, or 0 for a short reply."""
        if len(head) < _CALLED.size:
            return 0
        number, version, procedure = _CALLED.unpack_from(head)
        program = self._programs.get((number, version))
        if program is None or procedure not in program.long_replies:
            return 0
        reader = Reader(head[_CALLED.size :])
        try:
            skip_verifier(reader)  # Skip the credential, which has the same layout as a verifier.
            skip_verifier(reader)
            return program.long_replies[procedure](reader)
        except DecodeError:
            return 0

    async def answer_untrusted(
        self, record: bytes, peer: Peer, admitted: bool = True, arrival: ArrivalTime | None = None
    ) -> bytes:
        """Run the call in a record and return the encoded reply.  ``arrival`` defaults to now.

        Raises `CallExpired` if the call must be retransmitted, and `DecodeError` if the record is not an RPC call.
        """
        reader = Reader(record)
        xid = reader.uint()
        if reader.uint() != CALL:
            raise DecodeError("not an RPC call")
        if reader.uint() != VERSION:
            return uints(xid, REPLY, _MSG_DENIED, _RPC_MISMATCH, VERSION, VERSION)
        number = reader.uint()
        version = reader.uint()
        procedure = reader.uint()
        try:
            machine, credentials = _caller(reader)
        except DecodeError:
            return uints(xid, REPLY, _MSG_DENIED, _AUTH_ERROR, _AUTH_BADCRED)
        # NULL is open to all: it reveals nothing, and a client whose NULL is denied may not report the cause.
        if procedure and not admitted:
            return self._refusal(xid, number, version, procedure)
        call = RpcCall(peer, xid, procedure, machine, credentials, reader, arrival or ArrivalTime.now())
        status, result = await self._run(number, version, call)
        return uints(xid, REPLY, _MSG_ACCEPTED, AUTH_NONE, 0, status) + result

    def _refusal(self, xid: int, number: int, version: int, procedure: int) -> bytes:
        """Return the reply for a client that is not admitted.  Linux turns it into EACCES immediately."""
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
            is_null = call.procedure == 0
            return (accept_stat.SUCCESS if is_null else accept_stat.PROC_UNAVAIL), b""
        try:
            return accept_stat.SUCCESS, await procedure(call)
        except DecodeError:
            return accept_stat.GARBAGE_ARGS, b""
        except CallExpired:
            raise
        except Exception:  # A bug should fail one call, not crash the server.
            log.exception("procedure %d of program %d failed", call.procedure, number)
            return accept_stat.SYSTEM_ERR, b""


def skip_verifier(reader: Reader) -> None:
    """Skip the verifier of a call or reply.  With AUTH_NONE and AUTH_SYS it proves nothing."""
    reader.uint()
    reader.opaque(_AUTH_BYTES_MAX)


def _caller(reader: Reader) -> tuple[bytes, Credentials | None]:
    """Decode the credential and verifier (RFC 5531, appendix A), and return the machine name and claimed identity."""
    flavor = reader.at_most(AUTH_SYS)
    body = Reader(reader.opaque(_AUTH_BYTES_MAX))
    skip_verifier(reader)
    if flavor == AUTH_NONE:
        return b"", None
    body.uint()  # Skip the stamp field.
    machine = body.opaque(_MACHINE_BYTES_MAX)
    uid = body.uint()
    gid = body.uint()
    group_count = body.at_most(_GROUPS_MAX)
    return machine, Credentials(uid, gid, tuple([body.uint() for _ in range(group_count)]))
