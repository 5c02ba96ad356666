"""TCP connections: many calls at once on each, in bounded memory, and no client in the way of another."""

import contextlib
import errno
import ipaddress
import logging
import select
import socket
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from qunfs.nfsd.records import RecordDecoder, marked
from qunfs.nfsd.rpc import Address, Dispatcher, Peer
from qunfs.nfsd.xdr import Garbage

log = logging.getLogger("qunfs.nfs")

_READ_BYTES: Final = 128 * 1024
_ACCEPT_AGAIN_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Bounds:
    """What clients can make a server hold."""

    connections: int = 4096
    """Beyond this, the address with the most loses its least recently used one."""
    calls_of_connection: int = 32
    """Running, or with a reply that has not been sent.  Further ones stay unread."""
    calls: int = 512
    """Running.  A call goes on when its connection is lost, since the client is going to repeat it."""
    buffered_bytes: int = 128 * 1024 * 1024
    """Incomplete calls and unsent replies.  Beyond this, the address with the most loses its fullest connection."""


DEFAULT_BOUNDS: Final = Bounds()


class _Connection:
    def __init__(self, sock: socket.socket, peer: Peer, calls: int) -> None:
        self.socket, self.peer = sock, peer
        self.decoder = RecordDecoder()
        self.records: deque[bytes] = deque()
        """Calls about to begin.  trio starts tasks in any order, and an UNLOCK must not overtake its LOCK."""
        self.slots = trio.Semaphore(calls)
        self.sending = trio.StrictFIFOLock()
        self.scope = trio.CancelScope()
        self.buffered = self.calls = 0
        self.used = time.monotonic()


class Connections:
    """Serves a dispatcher's programs to the addresses that ``admits`` lets in."""

    def __init__(
        self, dispatcher: Dispatcher, admits: Callable[[Address], bool], bounds: Bounds = DEFAULT_BOUNDS
    ) -> None:
        self._dispatcher, self._admits, self._bounds = dispatcher, admits, bounds
        self._open: set[_Connection] = set()
        self._running = trio.Semaphore(bounds.calls)
        self._activity = select.epoll()
        self.buffered = 0

    def fileno(self) -> int:
        """Readable while some client has sent something that has not been read."""
        return self._activity.fileno()

    def clients(self) -> list[dict[str, str | int]]:
        """Each connected address, with its connections and the calls on them."""
        connections, calls = self._by_address(lambda _: 1), self._by_address(lambda one: one.calls)
        return [
            {"address": str(address), "connections": connections[address], "calls": calls[address]}
            for address in sorted(connections, key=str)
        ]

    async def serve(self, listener: socket.socket) -> None:
        """Until cancelled."""
        listener.setblocking(False)
        async with trio.open_nursery() as nursery:
            while True:
                await trio.lowlevel.wait_readable(listener)
                try:
                    sock, (host, port, *_) = listener.accept()
                except (BlockingIOError, ConnectionError):
                    continue
                except OSError as error:
                    log.warning("no connection can be taken: %s; raise the limit (ulimit -n)", error.strerror)
                    if error.errno == errno.EMFILE and self._open:
                        self._drop_idlest()
                    await trio.sleep(_ACCEPT_AGAIN_S)
                    continue
                nursery.start_soon(self._serve_one, sock, Peer(address_of(host), port), nursery)

    async def _serve_one(self, sock: socket.socket, peer: Peer, calls: trio.Nursery) -> None:
        if not self._admits(peer.address):
            log.warning("%s is refused: nothing is exported to it (see --export)", peer.address)
            sock.close()
            return
        connection = _Connection(sock, peer, self._bounds.calls_of_connection)
        self._open.add(connection)
        if len(self._open) > self._bounds.connections:
            self._drop_idlest()
        try:
            with connection.scope, contextlib.suppress(OSError):
                sock.setblocking(False)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                self._activity.register(sock, select.EPOLLIN)
                await self._read(connection, calls)
        except Garbage as error:
            self._drop(connection, str(error))
        finally:
            self._drop(connection)
            trio.lowlevel.notify_closing(sock)
            sock.close()

    async def _read(self, connection: _Connection, calls: trio.Nursery) -> None:
        decoder, counted = connection.decoder, 0
        while data := await _receive(connection.socket):
            connection.used = time.monotonic()
            decoder.feed(data)
            counted += len(data)
            self._count(connection, len(data))
            del data  # or every idle connection would hold its last bytes, uncounted
            while (record := decoder.take_untrusted()) is not None:
                await _acquire(connection.slots)
                await _acquire(self._running)
                connection.calls += 1
                connection.records.append(record)
                calls.start_soon(self._answer, connection)
            self._count(connection, decoder.held - counted)
            counted = decoder.held
        for _ in range(self._bounds.calls_of_connection):  # a client that has only stopped sending gets its replies
            await _acquire(connection.slots)

    async def _answer(self, connection: _Connection) -> None:
        try:
            reply = marked(await self._dispatcher.answer_untrusted(connection.records.popleft(), connection.peer))
        except Garbage as error:
            self._drop(connection, str(error))
            return
        finally:
            self._running.release()
        self._count(connection, len(reply))
        await _acquire(connection.sending)
        try:
            await _send(connection.socket, memoryview(reply))
        except (OSError, trio.ClosedResourceError):
            self._drop(connection)
        finally:
            connection.sending.release()
            connection.slots.release()
            self._count(connection, -len(reply))

    def _count(self, connection: _Connection, change: int) -> None:
        if connection in self._open:
            connection.buffered += change
            self.buffered += change
        while self.buffered > self._bounds.buffered_bytes:
            fullest = max(self._of_heaviest(lambda one: one.buffered), key=lambda one: one.buffered)
            self._drop(fullest, "it reads or sends too slowly, and memory is short")

    def _by_address(self, weight: Callable[[_Connection], int]) -> Counter[Address]:
        sums: Counter[Address] = Counter()
        for connection in self._open:
            sums[connection.peer.address] += weight(connection)
        return sums

    def _of_heaviest(self, weight: Callable[[_Connection], int]) -> list[_Connection]:
        address, _ = self._by_address(weight).most_common(1)[0]
        return [connection for connection in self._open if connection.peer.address == address]

    def _drop_idlest(self) -> None:
        self._drop(min(self._of_heaviest(lambda _: 1), key=lambda one: one.used), "too many connections")

    def _drop(self, connection: _Connection, why: str = "") -> None:
        if connection in self._open:
            self._open.remove(connection)
            self.buffered -= connection.buffered
            connection.scope.cancel()
            if why:
                log.warning("a connection from %s is closed: %s", connection.peer.address, why)


def address_of(host: str) -> Address:
    """The address that a socket tells; an IPv4 client of an IPv6 socket has its own."""
    address = ipaddress.ip_address(host.partition("%")[0])
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address


async def _acquire(what: trio.Semaphore | trio.StrictFIFOLock) -> None:
    """Without a pass through trio's loop where there is no need to wait."""
    try:
        what.acquire_nowait()
    except trio.WouldBlock:
        await what.acquire()


async def _receive(sock: socket.socket) -> bytes:
    while True:
        await trio.lowlevel.wait_readable(sock)
        with contextlib.suppress(BlockingIOError):
            return sock.recv(_READ_BYTES)


async def _send(sock: socket.socket, data: memoryview) -> None:
    while data:
        try:
            data = data[sock.send(data) :]
        except BlockingIOError:
            await trio.lowlevel.wait_writable(sock)
