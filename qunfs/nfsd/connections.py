"""TCP connections: many calls at once on each, in bounded memory, and no client in the way of another.

A call gets room for itself and its reply before more than its beginning is read, and asks for no more later.  So it
can always finish, and a client for which there is no room is slowed by TCP.
"""

import contextlib
import errno
import logging
import select
import socket
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, replace
from typing import Final

import trio

from qunfs.nfsd.admission import Admission, address_of
from qunfs.nfsd.arrival import Arrival, Arrivals, Late
from qunfs.nfsd.crowd import Crowd
from qunfs.nfsd.records import DATA_BYTES_MAX, RecordDecoder, marked
from qunfs.nfsd.room import Room
from qunfs.nfsd.rpc import Address, Dispatcher, Peer
from qunfs.nfsd.xdr import Garbage

__all__ = ["DEFAULT_BOUNDS", "Bounds", "Connections", "address_of"]

log = logging.getLogger("qunfs.nfs")

_HEAD_BYTES: Final = 4096
"""What is read without room: any call but a WRITE or one with a very long name."""
_READ_BYTES: Final = 256 * 1024
_COPIES: Final = 2
"""Of a running call: the record, and the arguments that are cut out of it."""
_PROGRESS_BYTES: Final = 32 * 1024
_ACCEPT_AGAIN_S: Final = 0.1
_DESCRIPTORS_KEPT: Final = 2048
"""For the files of running calls and unstable writes, and for replicas, strangers, the portmapper and callbacks."""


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
    """Room for long calls and replies.  A connection gets a 32nd at most, and an address as much as it leaves."""
    stalled_s: float = 10.0
    """How long a client may hardly read or send while others wait for the room that it holds."""

    @property
    def few(self) -> int:
        """Connections for a side matter: strangers, or the portmapper."""
        return max(self.connections // 16, 2)

    def within(self, descriptors: int) -> "Bounds":
        """For a process that has only so many."""
        quarter = descriptors // 4
        connections = min(self.connections, max(descriptors - _DESCRIPTORS_KEPT, quarter))
        return replace(self, connections=connections, calls=min(self.calls, quarter))


DEFAULT_BOUNDS: Final = Bounds()


class _Stalled(Exception):
    """A client holds room that others wait for, and does not get on."""


class _Source:
    """What the connections of an address share.  It lives as long as one of them or of their calls."""

    def __init__(self, size: int, around: Room) -> None:
        self.rooms = Room(size, around), Room(size, around)
        """For any port and for root's: a user of a machine must not hold up its mounts."""
        self.calls = 0


class _Connection:
    def __init__(self, sock: socket.socket, peer: Peer, source: _Source, admitted: bool, bounds: Bounds) -> None:
        self.socket, self.peer, self.source, self.admitted = sock, peer, source, admitted
        self.decoder = RecordDecoder()
        self.arrivals = Arrivals(sock)
        self.records: deque[tuple[bytes, int, Arrival]] = deque()
        """Calls about to begin, and their room.  trio starts tasks in any order; an UNLOCK must follow its LOCK."""
        self.room = Room(bounds.buffered_bytes // 32, source.rooms[peer.is_privileged])
        self.slots = trio.Semaphore(bounds.calls_of_connection)
        self.sending = trio.StrictFIFOLock()
        self.scope = trio.CancelScope()
        self.calls = 0
        self.is_open = True


class _Transfer:
    """One message on its way to or from a client."""

    def __init__(self, connection: _Connection, stalled_s: float) -> None:
        self._connection, self._stalled_s = connection, stalled_s
        self._since = trio.current_time()
        self.moved = 0

    async def wait(self, until_ready: Callable[[socket.socket], Awaitable[None]]) -> None:
        """After a try that has moved nothing.  It may end early: a socket takes bytes long before it says so."""
        if self.moved >= _PROGRESS_BYTES:
            self._since, self.moved = trio.current_time(), 0
        elif trio.current_time() - self._since > self._stalled_s and self._connection.room.is_wanted_around:
            raise _Stalled("it has all but stopped reading or sending, and others wait for its memory")
        with trio.move_on_after(self._stalled_s / 4):
            await until_ready(self._connection.socket)


class Connections:
    """Serves a dispatcher's programs to the addresses that ``admits`` lets in; if there are ``users``, to them only.

    Strangers have connections and room apart, so they take nothing from clients.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        admits: Callable[[Address], bool],
        bounds: Bounds = DEFAULT_BOUNDS,
        users: Collection[int] = (),
    ) -> None:
        self._dispatcher, self._admission, self._bounds = dispatcher, Admission(admits, users), bounds
        self._clients: Crowd[Address, _Connection] = Crowd()
        self._strangers: Crowd[Address, _Connection] = Crowd()
        self._room = Room(bounds.buffered_bytes)
        self._sources: weakref.WeakValueDictionary[Address, _Source] = weakref.WeakValueDictionary()
        self._outside = _Source(bounds.buffered_bytes, Room(bounds.buffered_bytes // 32))
        self._running = trio.Semaphore(bounds.calls)
        self._activity = select.epoll()

    @property
    def buffered(self) -> int:
        """The room that clients hold."""
        return self._room.held

    def fileno(self) -> int:
        """Readable while some client has sent something that has not been read."""
        return self._activity.fileno()

    def clients(self) -> list[dict[str, str | int]]:
        """Each connected address, with its connections and the calls on them."""
        groups = self._clients.groups
        return [
            {"address": str(address), "connections": len(groups[address]), "calls": self._sources[address].calls}
            for address in sorted(groups, key=str)
        ]

    def review(self) -> None:
        """Close the connections whose admission has changed.  Their clients reconnect, and are judged again."""
        for crowd, was_admitted in ((self._clients, True), (self._strangers, False)):
            for address in [one for one in crowd.groups if self._admission.admits(one) != was_admitted]:
                for connection in list(crowd.groups[address]):
                    self._drop(connection, "the exports have changed")

    async def serve(self, listener: socket.socket, opens_at: Callable[[Address], float] = lambda _: 0.0) -> None:
        """Until cancelled.  ``opens_at``: from when on a new connection to an address of this machine is read."""
        listener.setblocking(False)
        async with trio.open_nursery() as nursery:
            while True:
                await trio.lowlevel.wait_readable(listener)
                try:
                    nursery.start_soon(self._serve_one, *listener.accept(), nursery, opens_at)
                except (BlockingIOError, ConnectionError):
                    continue
                except OSError as error:
                    log.warning("no connection can be taken: %s; raise the limit (ulimit -n)", error.strerror)
                    if error.errno == errno.EMFILE and (crowd := self._strangers or self._clients):
                        self._drop(crowd.idlest(), "too many connections")
                    await trio.sleep(_ACCEPT_AGAIN_S)

    async def _serve_one(
        self, sock: socket.socket, sender: tuple[str, int], calls: trio.Nursery, opens_at: Callable[[Address], float]
    ) -> None:
        with sock, contextlib.suppress(OSError):
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, DATA_BYTES_MAX)  # or megabytes in the kernel
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            (peer, refusal), local = self._admission.judge(sock, sender), address_of(sock.getsockname()[0])
            connection = self._enter(sock, peer._replace(local=local), refusal)
            try:
                with connection.scope:
                    if (wait_s := opens_at(local) - trio.current_time()) > 0:
                        await trio.sleep(wait_s)
                    self._activity.register(sock, select.EPOLLIN)
                    while await self._begin_call(connection):
                        calls.start_soon(self._answer, connection)
                    for _ in range(self._bounds.calls_of_connection):  # who has only stopped sending gets the replies
                        await _acquire(connection.slots)
            except (Garbage, _Stalled) as error:
                self._drop(connection, str(error))
            finally:
                self._drop(connection)
                trio.lowlevel.notify_closing(sock)

    def _enter(self, sock: socket.socket, peer: Peer, refusal: str) -> _Connection:
        if refusal:
            log.warning("%s is refused: %s", peer.address, refusal)
            crowd, most, source = self._strangers, self._bounds.few, self._outside
        else:
            new = _Source(self._bounds.buffered_bytes // 2, self._room)
            crowd, most, source = self._clients, self._bounds.connections, self._sources.setdefault(peer.address, new)
        connection = _Connection(sock, peer, source, not refusal, self._bounds)
        crowd.add(peer.address, connection)
        if len(crowd) > most:
            self._drop(crowd.idlest(), "too many connections")
        return connection

    async def _begin_call(self, connection: _Connection) -> bool:
        """Read a call and get all that it needs; False at the end of the stream."""
        decoder = connection.decoder
        while (record := decoder.take_untrusted()) is None and decoder.held < _HEAD_BYTES:
            await trio.lowlevel.wait_readable(connection.socket)
            with contextlib.suppress(BlockingIOError):
                if not self._receive(connection, _HEAD_BYTES - decoder.held):
                    return False
        if record is None:
            room = _COPIES * decoder.announced + self._dispatcher.reply_bytes_untrusted(decoder.head)
        else:
            room = self._dispatcher.reply_bytes_untrusted(record)
        transfer = _Transfer(connection, self._bounds.stalled_s)  # from now, or stalled ones would each have their time
        await _acquire(connection.slots)
        if room:
            await connection.room.take(room)
        try:
            if record is None and (record := await self._rest(connection, transfer)) is None:
                connection.slots.release()
                return False
            await _acquire(self._running)
            connection.records.append((record, room, connection.arrivals.last))
            room = 0
        finally:
            if room:
                connection.room.give(room)
        if connection.is_open:
            connection.calls += 1
            connection.source.calls += 1
        return True

    async def _rest(self, connection: _Connection, transfer: _Transfer) -> bytes | None:
        """A long record; None at the end of the stream."""
        decoder = connection.decoder
        while (record := decoder.take_untrusted()) is None:
            try:
                count = self._receive(connection, min(decoder.missing + _HEAD_BYTES, _READ_BYTES))
            except BlockingIOError:
                await transfer.wait(trio.lowlevel.wait_readable)
                continue
            if not count:
                break
            transfer.moved += count
        return record

    def _receive(self, connection: _Connection, most: int) -> int:
        data = connection.arrivals.receive(most)
        connection.decoder.feed(data)
        self._use(connection)
        return len(data)

    async def _answer(self, connection: _Connection) -> None:
        record, room, arrival = connection.records.popleft()
        peer, admitted = connection.peer, connection.admitted
        try:
            try:
                reply = marked(await self._dispatcher.answer_untrusted(record, peer, admitted, arrival))
            finally:
                self._running.release()
            del record
            if room > len(reply):
                connection.room.give(room - len(reply))
                room = len(reply)
            await self._send(connection, memoryview(reply))
        except (Garbage, Late, _Stalled) as error:
            self._drop(connection, str(error))
        except (OSError, trio.ClosedResourceError):
            self._drop(connection)
        finally:
            connection.slots.release()
            if room:
                connection.room.give(room)

    async def _send(self, connection: _Connection, data: memoryview) -> None:
        await _acquire(connection.sending)
        try:
            transfer = _Transfer(connection, self._bounds.stalled_s)
            while data and connection.is_open:
                try:
                    count = connection.socket.send(data)
                except BlockingIOError:
                    await transfer.wait(trio.lowlevel.wait_writable)
                    continue
                data = data[count:]
                transfer.moved += count
                self._use(connection)
        finally:
            connection.sending.release()

    def _crowd_of(self, connection: _Connection) -> Crowd[Address, _Connection]:
        return self._clients if connection.admitted else self._strangers

    def _use(self, connection: _Connection) -> None:
        if connection.is_open:
            self._crowd_of(connection).use(connection.peer.address, connection)

    def _drop(self, connection: _Connection, why: str = "") -> None:
        if connection.is_open:
            connection.is_open = False
            self._crowd_of(connection).remove(connection.peer.address, connection)
            connection.source.calls -= connection.calls
            connection.scope.cancel()
            if why:
                log.warning("a connection from %s is closed: %s", connection.peer.address, why)


async def _acquire(what: trio.Semaphore | trio.StrictFIFOLock) -> None:
    """Without a pass through trio's loop where there is no need to wait."""
    try:
        what.acquire_nowait()
    except trio.WouldBlock:
        await what.acquire()
