"""A server of this process on a port, and raw connections to it."""

import contextlib
import os
import socket

import trio
import trio.testing

from tests.support import programs
from tests.support.nfs_caller import SUCCESS, result_in
from tests.support.rfc1813 import words

TIMEOUT_S = 120
LARGEST = 512 * 1024


def record(message):
    return words(1 << 31 | len(message)) + message


async def until(is_so):
    """Wait for a condition, and then for the server's tasks to finish what they can."""
    await programs.until(is_so)
    await trio.testing.wait_all_tasks_blocked()


class Link:
    def __init__(self, sock, caller):
        self.stream = trio.SocketStream(sock)
        self._caller = caller

    async def ask(self, *call, times=1):
        await self.stream.send_all(b"".join(record(self._caller.message(*call)) for _ in range(times)))

    async def _take(self, length):
        data = bytearray()
        while len(data) < length:
            more = await self.stream.receive_some(length - len(data))
            if not more:
                raise trio.BrokenResourceError
            data += more
        return bytes(data)

    async def reply(self):
        is_last, length = divmod(int.from_bytes(await self._take(4)), 1 << 31)
        assert is_last
        return await self._take(length)

    async def call(self, name, *arguments):
        await self.ask(name, *arguments)
        return result_in(await self.reply(), name)

    async def is_served(self):
        try:
            await self.ask("null")
            return (await self.reply())[4:] == SUCCESS
        except trio.BrokenResourceError:
            return False


@contextlib.asynccontextmanager
async def listening(caller):
    """Serve on a free port; a function that connects to it.  Nothing may be left when all clients have gone."""
    connections = caller.server.connections

    async def connect(source="127.0.0.1", owner=None, port=0):
        sock = sockets.enter_context(trio.socket.socket())
        if owner is not None:
            os.fchown(sock.fileno(), owner, -1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, bool(port))
        await sock.bind((source, port))
        await sock.connect(listener.getsockname())
        return Link(sock, caller)

    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener, trio.fail_after(TIMEOUT_S):
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(caller.server.serve, listener)
            with contextlib.ExitStack() as sockets:
                yield connect
            await until(lambda: not connections.clients())
            assert connections._budget.held == 0
            nursery.cancel_scope.cancel()


def calls_at(caller):
    return sum(client["calls"] for client in caller.server.connections.clients())


def held(hooks, calls=1):
    """The replicas answer the next calls when this event is set."""
    event = trio.Event()
    hooks += [event.wait] * calls
    return event
