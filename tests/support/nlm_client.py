"""A client of NLM and NSM, with the numbers and layouts of the standards and not those of the server."""

import secrets
import socket
import struct
from dataclasses import dataclass

import trio

from qunfs.nfsd.xdr import Reader, opaque, uints

PORTMAP = (100000, 2)
NFS = (100003, 3)
MOUNT = (100005, 3)
NLM = (100021, 4)
NSM = (100024, 1)
GRANTED, DENIED, NOLOCKS, BLOCKED, GRACE, DEADLCK, ROFS, STALE, _, FAILED = range(10)
COOKIE = opaque(b"crumb")
TIMEOUT_S = 120


@dataclass(frozen=True)
class Client:
    """One process of one machine, with one file."""

    port: int
    file: bytes = b""
    address: str = "127.0.21.2"
    server: str = "127.0.0.1"
    name: bytes = b"ann"
    svid: int = 1
    uid: int = 0
    state: int = 3
    udp: bool = False
    xid: int = 0
    """With this, equal calls are repetitions."""

    def message(self, program: tuple[int, int], procedure: int, arguments: bytes) -> bytes:
        user = uints(0) + opaque(self.name) + uints(self.uid, self.uid, 0)
        return (
            uints(self.xid or secrets.randbits(32), 0, 2, *program, procedure, 1)
            + opaque(user)
            + uints(0, 0)
            + arguments
        )

    async def call(self, program: tuple[int, int], procedure: int, arguments: bytes = b"", accepted: int = 0) -> Reader:
        message = self.message(program, procedure, arguments)
        family = socket.AF_INET6 if ":" in self.server else socket.AF_INET
        kind = socket.SOCK_DGRAM if self.udp else socket.SOCK_STREAM
        with trio.fail_after(TIMEOUT_S), trio.socket.socket(family, kind) as sock:
            await sock.bind((self.address, 0))
            await sock.connect((self.server, self.port))
            await sock.send(message if self.udp else uints(1 << 31 | len(message)) + message)
            if self.udp:
                reply = Reader(await sock.recv(8192))
            else:
                sock.shutdown(socket.SHUT_WR)
                reply = Reader(b"".join([part async for part in trio.SocketStream(sock)])[4:])
        assert reply.fixed(24) == message[:4] + uints(1, 0, 0, 0, accepted)
        return reply

    async def nlm(self, procedure: int, arguments: bytes) -> Reader:
        reply = await self.call(NLM, procedure, COOKIE + arguments)
        assert reply.fixed(len(COOKIE)) == COOKIE
        return reply

    def names(self) -> bytes:
        return opaque(self.name) + opaque(self.file) + opaque(b"%d@%s" % (self.svid, self.name))

    def span(self, offset: int = 0, length: int = 0) -> bytes:
        return self.names() + struct.pack(">IQQ", self.svid, offset, length)

    def locking(self, *span: int, exclusive: bool = True, block: bool = False, reclaim: bool = False) -> bytes:
        return uints(block, exclusive) + self.span(*span) + uints(reclaim, self.state)

    async def test(self, *span: int) -> int | tuple[bool, int, int]:
        """A status, or kind, offset and length of what is in the way."""
        reply = await self.nlm(1, uints(True) + self.span(*span))
        if (status := reply.uint()) != DENIED:
            return status
        exclusive = reply.boolean()
        _svid = reply.uint()
        _handle = reply.opaque(1024)
        return exclusive, reply.hyper(), reply.hyper()

    async def lock(self, *span: int, **how: bool) -> int:
        return (await self.nlm(2, self.locking(*span, **how))).uint()

    async def cancel(self, *span: int) -> int:
        return (await self.nlm(3, uints(True, True) + self.span(*span))).uint()

    async def unlock(self, *span: int) -> int:
        return (await self.nlm(4, self.span(*span))).uint()

    async def share(self, deny: int, access: int, procedure: int = 20) -> int:
        status, _sequence = struct.unpack(
            ">II", (await self.nlm(procedure, self.names() + uints(deny, access, 0))).rest()
        )
        return status

    async def notify(self, name: bytes, state: int) -> None:
        await self.call(NSM, 6, opaque(name) + uints(state))

    async def create(self, name: bytes) -> bytes:
        """The handle of a file in the root, which is made if need be."""
        mounted = await self.call(MOUNT, 1, opaque(b"/"))
        assert mounted.uint() == 0
        made = await self.call(NFS, 8, opaque(mounted.opaque(64)) + opaque(name) + uints(0, 1, 0o666, 0, 0, 0, 0, 0))
        assert (made.uint(), made.boolean()) == (0, True)
        return made.opaque(64)


async def regains(manager, client, *span) -> bool:
    """Reclaim a lock, and return whether it is held again.  The reply is GRANTED either way."""
    before = manager.table.held()
    assert await client.lock(*span, reclaim=True) == GRANTED
    return manager.table.held() != before
