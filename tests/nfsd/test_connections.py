"""Clients on TCP that are many, slow or rude (docs/guides/nfs.md, "Limits")."""

import contextlib
import errno
import math
import os
import resource
import socket
import tracemalloc
from ipaddress import ip_address

import pytest
import trio
import trio.testing

from qunfs.nfsd.admission import address_of
from qunfs.nfsd.connections import ConnectionLimits
from qunfs.nfsd.eviction import EvictionOrder
from qunfs.nfsd.file_data import UNSTABLE_FILES_MAX
from qunfs.nfsd.memory_budget import MemoryBudget
from tests.nfsd.in_process import nfs, site, together, top
from tests.support.nfs_caller import SUCCESS, ok, result_in
from tests.support.nfs_tcp import LARGEST, TIMEOUT_S, calls_at, held, listening, record, until
from tests.support.rfc1813 import UNSTABLE, words

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]


async def test_the_largest_write_in_fragments(site, nfs, top):
    file = await nfs.file(top)
    data = bytes(range(256)) * (LARGEST // 256)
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
        link = await connect()
        answer = held(nfs.server.core.before_query)
        await link.ask("getattr", top)
        assert await link.is_served()
        await link.stream.send_all(b"\x80\0")
        await link.stream.send_eof()
        await trio.testing.wait_all_tasks_blocked()
        answer.set()
        ok(result_in(await link.reply(), "getattr"))
        assert await link.stream.receive_some() == b""


async def test_calls_beyond_the_bounds_wait(site, top):
    nfs = site.start(bounds=ConnectionLimits(calls=40))
    async with listening(nfs) as connect:
        links = [await connect(), await connect()]
        answer = held(nfs.server.core.before_query, 200)
        for link, running in zip(links, (32, 40), strict=True):
            await link.ask("getattr", top, times=100)
            await until(lambda running=running: calls_at(nfs) >= running)
            assert calls_at(nfs) == running
        answer.set()
        assert len({(await link.reply())[:4] for link in links for _ in range(100)}) == 200


async def test_a_call_outlives_its_connection(nfs, top):
    async with listening(nfs.but(xid=7)) as connect:
        link = await connect()
        answer = held(nfs.server.core.before_update)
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


async def test_a_call_that_is_cut_off_leaves_nothing(nfs):
    async with listening(nfs) as connect:
        link = await connect()
        await link.stream.send_all(record(bytes(LARGEST))[:10_000])
        await link.stream.send_eof()
        assert await link.stream.receive_some() == b""


async def test_garbage_loses_only_its_own_connection(site):
    async with listening(site.start(bounds=ConnectionLimits(calls=1))) as connect:
        good = await connect()
        for garbage in (b"GET / HTTP/1.1\r\n", record(b""), record(words(9) + SUCCESS), bytes(20_000)):
            link = await connect()
            await link.stream.send_all(garbage)
            with pytest.raises(trio.BrokenResourceError):
                await link.reply()
        assert await good.is_served()


async def test_a_slow_reader_holds_up_nobody_and_misses_nothing(site, top):
    nfs = site.start(bounds=ConnectionLimits(calls=2, calls_of_connection=4))
    file = await nfs.file(top, size=LARGEST)
    async with listening(nfs) as connect:
        slow = await connect()
        await slow.ask("read", file, 0, LARGEST, times=16)
        await until(lambda: nfs.server.connections._budget.held > 4 * LARGEST)
        assert await (await connect()).is_served()
        assert nfs.server.connections._budget.held < 5 * LARGEST
        for _ in range(16):
            assert result_in(await slow.reply(), "read").data == bytes(LARGEST)


async def test_readers_wait_for_memory_and_lose_nothing(site, top):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=5 * LARGEST, stalled_s=TIMEOUT_S))
    file = await nfs.file(top, size=LARGEST)
    connections = nfs.server.connections

    async def read(link):
        for _ in range(4):
            assert result_in(await link.reply(), "read").data == bytes(LARGEST)
            assert connections._budget.held <= 5 * LARGEST

    async with listening(nfs) as connect:
        links = [await connect(f"127.0.0.{1 + number % 6}") for number in range(9)]
        for link in links:
            await link.ask("read", file, 0, LARGEST, times=4)
        await until(lambda: connections._budget.held > 4 * LARGEST)
        short = await connect()
        await short.ask("getattr", file)
        ok(result_in(await short.reply(), "getattr"))
        await together(*map(read, links))


async def test_running_writes_count_and_further_ones_stay_unread(site, top):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=9 * LARGEST, stalled_s=TIMEOUT_S))
    file = await nfs.file(top)

    async def write(link):
        await link.ask("write", file, 0, LARGEST, UNSTABLE, bytes(LARGEST))
        ok(result_in(await link.reply(), "write"))

    async with listening(nfs) as connect, trio.open_nursery() as nursery:
        answer = held(nfs.server.core.before_query, 20)
        for number in range(20):
            nursery.start_soon(write, await connect(f"127.0.0.{1 + number}"))
        await until(lambda: calls_at(nfs) >= 4)
        assert calls_at(nfs) == 4
        answer.set()


@pytest.mark.parametrize(("connections", "running"), [(1, 3), (40, 63)])
async def test_a_connection_and_an_address_get_only_their_share_of_memory(site, top, connections, running):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=128 * 10_000))
    file = await nfs.file(top)
    async with listening(nfs) as connect:
        answer = held(nfs.server.core.before_query, running)
        for _ in range(connections):
            await (await connect()).ask("read", file, 0, 9_800, times=8)
        await until(lambda: calls_at(nfs) >= running)
        assert calls_at(nfs) == running
        other = await connect("127.0.0.2")
        await other.ask("read", file, 0, 9_800)
        ok(result_in(await other.reply(), "read"))
        answer.set()


@pytest.mark.quick
@pytest.mark.parametrize("call", [("readlink",), ("readdir", 0, 0, 5000), ("readdirplus", 0, 0, 10, 5000)])
def test_other_long_replies_get_memory_too(nfs, call):
    message = nfs.message(call[0], b"handle", *call[1:])
    space_for = nfs.server.dispatcher.reply_bytes_untrusted
    assert 5000 < space_for(message) < 10_000
    assert all(space_for(message[:cut]) < 10_000 for cut in range(len(message)))


@pytest.mark.parametrize("stops", ["reading", "sending"])
async def test_who_stops_is_dropped_only_when_another_waits_for_the_memory(site, top, caplog, stops):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=LARGEST, stalled_s=0.02))
    file = await nfs.file(top, size=LARGEST)
    async with listening(nfs) as connect:
        stalled = await connect()
        other = await connect("127.0.0.2")
        if stops == "reading":
            await stalled.ask("read", file, 0, LARGEST, times=8)
        else:
            await stalled.stream.send_all(record(bytes(LARGEST))[:10_000])
        await until(lambda: nfs.server.connections._budget.held)
        await trio.sleep(0.1)
        assert "is closed" not in caplog.text
        await other.ask("read", file, 0, 10)
        ok(result_in(await other.reply(), "read"))
        assert "127.0.0.1 is closed: it has nearly stopped" in caplog.text


@pytest.mark.parametrize(("step", "is_kept"), [(40_000, True), (100, False)])
async def test_a_slow_sender_keeps_its_memory_and_a_trickling_one_does_not(site, top, mock_clock, step, is_kept):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=LARGEST))
    file = await nfs.file(top)
    message = record(nfs.message("null") + bytes(LARGEST))
    async with listening(nfs) as connect:
        slow = await connect()
        other = await connect("127.0.0.2")
        await slow.stream.send_all(message[:10_000])
        await trio.testing.wait_all_tasks_blocked(0.01)
        await other.ask("read", file, 0, 10)
        with contextlib.suppress(trio.BrokenResourceError):
            for start in range(10_000, 10_000 + 4 * step, step):
                await slow.stream.send_all(message[start : start + step])
                await trio.testing.wait_all_tasks_blocked(0.01)
                mock_clock.jump(6)
        mock_clock.rate = 1
        assert len(nfs.server.connections.clients()) == 1 + is_kept


async def stall(connect, nfs, sources, each):
    """Connections that begin a long call and send no more."""
    for source in sources:
        for _ in range(each):
            await (await connect(source)).stream.send_all(record(bytes(LARGEST))[:5000])
        await trio.testing.wait_all_tasks_blocked(0.01)
    assert nfs.server.connections._budget.held


async def test_addresses_that_stall_leave_memory_for_another(site, top):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=33 * LARGEST, stalled_s=math.inf))
    file = await nfs.file(top)
    async with listening(nfs) as connect:
        await stall(connect, nfs, ["127.0.0.2", "127.0.0.3", "127.0.0.4"], 9)
        other = await connect()
        await other.ask("read", file, 0, 10)
        ok(result_in(await other.reply(), "read"))


@pytest.mark.skipif(os.getuid() != 0, reason="only root has ports below 1024")
async def test_a_user_who_stalls_leaves_memory_for_the_kernel_of_that_machine(site, top):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=33 * LARGEST, stalled_s=math.inf))
    file = await nfs.file(top)
    async with listening(nfs) as connect:
        await stall(connect, nfs, ["127.0.0.2"], 9)
        kernel = await connect("127.0.0.2", port=700)
        await kernel.ask("read", file, 0, 10)
        ok(result_in(await kernel.reply(), "read"))


async def test_a_queue_of_stalled_senders_is_waited_for_once(site, top, mock_clock):
    nfs = site.start(bounds=ConnectionLimits(buffered_bytes=LARGEST))
    file = await nfs.file(top)
    async with listening(nfs) as connect, trio.open_nursery() as nursery:
        await stall(connect, nfs, ["127.0.0.1"], 5)
        writer = await connect()
        other = await connect()
        nursery.start_soon(writer.ask, "write", file, 0, LARGEST, UNSTABLE, bytes(LARGEST))
        await trio.testing.wait_all_tasks_blocked(0.01)
        await other.ask("read", file, 0, 10)
        await trio.testing.wait_all_tasks_blocked(0.01)
        mock_clock.jump(11)
        await trio.testing.wait_all_tasks_blocked(0.01)
        mock_clock.rate = 1
        assert nfs.server.connections.clients()[0]["connections"] == 2
        ok(result_in(await writer.reply(), "write"))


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
    async with listening(site.start(bounds=ConnectionLimits(connections=3))) as connect:
        modest = await connect()
        busy = await connect("127.0.0.2")
        idle = await connect("127.0.0.2")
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


@pytest.mark.waiting_clock(False)
async def test_a_thousand_connections(nfs, top, descriptors):
    async with listening(nfs) as connect:
        links = [await connect() for _ in range(1000)]
        answer = held(nfs.server.core.before_query, 1000)
        for link in links:
            await link.ask("getattr", top)
        await until(lambda: calls_at(nfs) >= 512)
        assert calls_at(nfs) == 512
        answer.set()
        for link in links:
            ok(result_in(await link.reply(), "getattr"))
        assert nfs.server.connections.clients() == [{"address": "127.0.0.1", "connections": 1000, "calls": 1000}]


@pytest.mark.quick
@pytest.mark.parametrize("limit", [1024, 2048, 2800, 4096, 6144, 1 << 19])
def test_connections_leave_descriptors_for_every_call_and_unstable_file(limit):
    bounds = ConnectionLimits().within(limit)
    assert bounds.connections + 2 * bounds.few + bounds.calls + UNSTABLE_FILES_MAX + 128 <= limit
    assert (bounds == ConnectionLimits()) == (limit >= 6144)


@pytest.mark.quick
def test_the_idlest_is_found_without_a_look_at_the_others():
    looks = []

    class Watched(int):
        def __hash__(self):
            looks.append(self)
            return int(self)

    def cost(size, groups):
        crowd = EvictionOrder()
        for number in range(size):
            crowd.add(Watched(number % groups), Watched(number))
        looks.clear()
        assert crowd.idlest() == 0
        crowd.remove(Watched(0), Watched(0))
        crowd.add(Watched(0), Watched(size))
        return len(looks)

    assert (cost(4000, 1), cost(4000, 4000)) == (cost(4, 1), cost(4, 4))


async def test_memory_is_given_in_order_and_none_is_lost_by_giving_up():
    whole = MemoryBudget(10)
    got = []
    await whole.acquire(8)

    async def acquire(count, task_status):
        with trio.CancelScope() as scope:
            task_status.started(scope)
            await MemoryBudget(10, whole).acquire(count)
            got.append(count)

    async with trio.open_nursery() as nursery:
        scopes = []
        for count in (9, 1, 7):
            scopes.append(await nursery.start(acquire, count))
            await trio.testing.wait_all_tasks_blocked()
        assert got == []
        scopes[0].cancel()
        await trio.testing.wait_all_tasks_blocked()
        scopes[2].cancel()
        whole.release(8)  # which is its turn
    assert (got, whole.held) == ([1], 1)


@pytest.mark.quick
def test_addresses_as_an_ipv6_socket_tells_them():
    assert address_of("::ffff:192.0.2.1") == ip_address("192.0.2.1")
    assert address_of("fe80::1%eth0") == ip_address("fe80::1")
