"""A minimal RPC client, for the server's calls to rpcbind and its callbacks to NFS clients."""

import secrets
from typing import Final

import trio

from qunfs.nfsd.record_marking import RecordDecoder, marked
from qunfs.nfsd.rpc import AUTH_NONE, CALL, REPLY, VERSION, accept_stat, skip_verifier
from qunfs.nfsd.xdr import DecodeError, Reader, uints


class NotRun(Exception):
    """The remote side has definitely not executed the call."""


FAILURES: Final = (NotRun, DecodeError, OSError, trio.BrokenResourceError, trio.TooSlowError)


def reason(error: Exception) -> str:
    """Describe one of the exceptions in FAILURES for a log or error message."""
    cause = error.__cause__ or error
    return (cause.strerror if isinstance(cause, OSError) else str(error)) or "no answer"


class RpcClient:
    """An RPC client for one program, with one call outstanding at a time.  Methods raise one of FAILURES."""

    def __init__(self, stream: trio.SocketStream, program: int, version: int, reply_bytes_max: int = 4096) -> None:
        self.stream: Final = stream
        self._program = program
        self._version = version
        self._reply_bytes_max = reply_bytes_max

    async def send(self, procedure: int, arguments: bytes) -> int:
        """Send a call without waiting for the reply, and return its xid."""
        xid = secrets.randbits(32)
        header = uints(xid, CALL, VERSION, self._program, self._version, procedure, AUTH_NONE, 0, AUTH_NONE, 0)
        await self.stream.send_all(marked(header + arguments))
        return xid

    async def call(self, procedure: int, arguments: bytes = b"") -> Reader:
        """Send a call and return a reader for its result, which is untrusted input."""
        xid = await self.send(procedure, arguments)
        decoder = RecordDecoder()
        while (record := decoder.take_untrusted()) is None:
            if decoder.held >= self._reply_bytes_max:
                raise DecodeError("the reply is too long")
            if not (data := await self.stream.receive_some(self._reply_bytes_max)):
                raise DecodeError("the connection ends without a reply")
            decoder.feed(bytes(data))
        reply = Reader(record)
        if (reply.uint(), reply.uint()) != (xid, REPLY):
            raise DecodeError("the reply does not match the call")
        if reply.boolean():
            raise NotRun("the call is denied")
        skip_verifier(reply)
        if (status := reply.enum(accept_stat)) is not accept_stat.SUCCESS:
            raise NotRun(status.name)
        return reply
