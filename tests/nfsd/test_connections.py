"""Clients on TCP that are many, slow or rude (docs/nfs.md, "Limits")."""

import contextlib
import errno
import resource
import socket
import tracemalloc
from ipaddress import ip_address

import pytest
import trio
import trio.testing

from qunfs.nfsd.connections import Bounds, address_of
from tests.nfsd.caller import SUCCESS, ok, result_in
from tests.nfsd.in_process import nfs, site, top
from tests.nfsd.rfc1813 import UNSTABLE, words

__all__ = ["nfs", "site", "top"]

PATIENCE_S = 120
LARGEST = 512 * 1024


def record(message):
    return words(1 << 31 | len(message)) + message


async def until(is_so):
    while not is_so():  # noqa: ASYNC110 - the server has no events for tests
        await trio.sleep(0.002)
    await trio.testing.wait_all_tasks_blocked()


class Link:
    def __init__(self, sock, caller):
        self.stream, self._caller = trio.SocketStream(sock), caller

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

    async def connect(source="127.0.0.1"):
        sock = sockets.enter_context(trio.socket.socket())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        await sock.bind((source, 0))
        await sock.connect(listener.getsockname())
        return Link(sock, caller)

    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener, trio.fail_after(PATIENCE_S):
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(caller.server.serve, listener)
            with contextlib.ExitStack() as sockets:
                yield connect
            await until(lambda: not connections.clients())
            assert connections.buffered == 0
            nursery.cancel_scope.cancel()


def calls_at(caller):
    return sum(client["calls"] for client in caller.server.connections.clients())


def held(hooks, calls=1):
    """The replicas answer the next calls when this event is set."""
    event = trio.Event()
    hooks += [event.wait] * calls
    return event


async def test_the_largest_write_in_fragments(site, nfs, top):
    file, data = await nfs.file(top), bytes(range(256)) * (LARGEST // 256)
    message = nfs.but(machine=b"m" * 255, groups=(1,) * 16).message("write", file, 0, LARGEST, UNSTABLE, data)
    async with listening(nfs) as connect:
        link = await connect()
        await link.stream.send_all(words(0, 7) + message[:7] + record(message[7:]))
        assert ok(result_in(await link.reply(), "write")).count == LARGEST
        await link.ask("read", file, 0, LARGEST)
        assert result_in(await link.reply(), "read").data == data
    assert (await site.start().stat(file)).size == LARGEST


async def test_a_slow_call_is_overtaken_and_answered_after_the_client_has_stopped_sending(nfs, top):
    async with listening(nfs) as connect:
        link, answer = await connect(), held(nfs.server.core.before_query)
        await link.ask("getattr", top)
        assert await link.is_served()
        await link.stream.send_all(b"\x80\0")
        await link.stream.send_eof()
        await trio.testing.wait_all_tasks_blocked()
        answer.set()
        ok(result_in(await link.reply(), "getattr"))
        assert await link.stream.receive_some() == b""


async def test_calls_beyond_the_bounds_wait(site, top):
    nfs = site.start(bounds=Bounds(calls=40))
    async with listening(nfs) as connect:
        links, answer = [await connect(), await connect()], held(nfs.server.core.before_query, 200)
        for link, running in zip(links, (32, 40), strict=True):
            await link.ask("getattr", top, times=100)
            await until(lambda running=running: calls_at(nfs) >= running)
            assert calls_at(nfs) == running
        answer.set()
        assert len({(await link.reply())[:4] for link in links for _ in range(100)}) == 200


async def test_a_call_outlives_its_connection(nfs, top):
    async with listening(nfs.but(xid=7)) as connect:
        link, answer = await connect(), held(nfs.server.core.before_update)
        await link.ask("mkdir", top, b"d")
        await until(lambda: calls_at(nfs))
        await link.stream.send_all(record(b""))
        await until(lambda: not calls_at(nfs))
        link = await connect()
        await link.ask("mkdir", top, b"d")
        await until(lambda: calls_at(nfs))
        assert await nfs.names(top) == []
        answer.set()
        ok(result_in(await link.reply(), "mkdir"))


async def test_garbage_and_strangers_lose_only_their_own_connection(site):
    async with listening(site.start("/ 127.0.0.1", bounds=Bounds(calls=1))) as connect:
        good = await connect()
        for garbage in (b"GET / HTTP/1.1\r\n", record(b""), record(words(9) + SUCCESS), bytes(20_000)):
            link = await connect()
            await link.stream.send_all(garbage)
            with pytest.raises(trio.BrokenResourceError):
                await link.reply()
        assert not await (await connect("127.0.0.2")).is_served()
        assert await good.is_served()


async def test_a_slow_reader_holds_up_nobody_and_misses_nothing(site, top):
    nfs = site.start(bounds=Bounds(calls=2, calls_of_connection=4))
    file = await nfs.file(top, size=LARGEST)
    async with listening(nfs) as connect:
        slow = await connect()
        await slow.ask("read", file, 0, LARGEST, times=16)
        await until(lambda: nfs.server.connections.buffered > 4 * LARGEST)
        assert await (await connect()).is_served()
        assert nfs.server.connections.buffered < 5 * LARGEST
        for _ in range(16):
            assert result_in(await slow.reply(), "read").data == bytes(LARGEST)


async def test_unread_replies_are_bounded(site, top, caplog):
    nfs = site.start(bounds=Bounds(buffered_bytes=4 * LARGEST))
    file = await nfs.file(top, size=LARGEST)
    async with listening(nfs) as connect:
        modest, greedy = await connect(), await connect()
        await greedy.ask("read", file, 0, LARGEST, times=64)
        await until(lambda: "memory is short" in caplog.text)
        assert await modest.is_served()
        assert nfs.server.connections.buffered == 0


async def test_incomplete_calls_cost_the_address_with_the_most(site, caplog):
    nfs = site.start(bounds=Bounds(buffered_bytes=10_000))
    message = record(nfs.message("null") + bytes(4500))
    async with listening(nfs) as connect:
        modest = await connect()
        await modest.stream.send_all(message[:4000])
        for _ in range(7):
            await (await connect("127.0.0.2")).stream.send_all(message[:1000])
        await until(lambda: "memory is short" in caplog.text)
        assert nfs.server.connections.buffered == 10_000
        await modest.stream.send_all(message[4000:])
        assert (await modest.reply())[4:] == SUCCESS


async def test_idle_connections_hold_nothing_of_their_last_call(nfs):
    async with listening(nfs) as connect:
        links = [await connect() for _ in range(20)]
        tracemalloc.start()
        try:
            for link in links:
                await link.stream.send_all(record(nfs.message("null") + bytes(30_000)))
                await link.reply()
            traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/qunfs/nfsd/*")]).traces
        finally:
            tracemalloc.stop()
        assert sum(trace.size for trace in traces) < len(links) * 10_000


async def test_the_address_with_the_most_connections_loses_its_idlest(site):
    async with listening(site.start(bounds=Bounds(connections=3))) as connect:
        modest, busy, idle = await connect(), await connect("127.0.0.2"), await connect("127.0.0.2")
        assert all([await link.is_served() for link in (modest, idle, busy)])
        new = await connect("127.0.0.3")
        assert [await link.is_served() for link in (new, modest, busy, idle)] == [True, True, True, False]


async def test_idle_connections_give_way_when_descriptors_run_out(nfs, monkeypatch):
    def accept(listener, real=socket.socket.accept):
        if nfs.server.connections.clients():
            raise OSError(errno.EMFILE, "Too many open files")
        return real(listener)

    monkeypatch.setattr(socket.socket, "accept", accept)
    async with listening(nfs) as connect:
        for _ in range(2):
            assert await (await connect()).is_served()


@pytest.fixture
def descriptors():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 4096:
        pytest.skip("needs 4,096 descriptors (ulimit -Hn)")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4096), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def test_a_thousand_connections(nfs, top, descriptors):
    async with listening(nfs) as connect:
        links, answer = [await connect() for _ in range(1000)], held(nfs.server.core.before_query, 1000)
        for link in links:
            await link.ask("getattr", top)
        await until(lambda: calls_at(nfs) >= 512)
        assert calls_at(nfs) == 512
        answer.set()
        for link in links:
            ok(result_in(await link.reply(), "getattr"))
        assert nfs.server.connections.clients() == [{"address": "127.0.0.1", "connections": 1000, "calls": 1000}]


def test_addresses_as_an_ipv6_socket_tells_them():
    assert address_of("::ffff:192.0.2.1") == ip_address("192.0.2.1")
    assert address_of("fe80::1%eth0") == ip_address("fe80::1")
