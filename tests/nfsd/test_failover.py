"""What is left at an old server never undoes what its clients have done at a new one."""

import socket
import time
from random import Random
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs import replicated_backend
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.nfsd import arrival_times
from qunfs.nfsd.arrival_times import RECENT_S, CallExpired, TimestampingReader
from tests.nfsd.in_process import SHARED_ACL, site, together
from tests.support.file_layers import SEAL, Blocks
from tests.support.nfs_caller import ok
from tests.support.nfs_tcp import held, listening
from tests.support.rfc1813 import CLIENT_TIME, FILE_SYNC, UNCHECKED, UNSTABLE

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["site"]

STALE_CALLS = {
    "write": lambda top, file: ("write", file, 0, 3, UNSTABLE, b"old"),
    "stable write": lambda top, file: ("write", file, 0, 3, FILE_SYNC, b"old"),
    "shorten": lambda top, file: ("setattr", file, {"size": 1}),
    "empty": lambda top, file: ("setattr", file, {"size": 0}),
    "times": lambda top, file: ("setattr", file, {"mtime": (CLIENT_TIME, 5)}),
    "acl": lambda top, file: ("setacl", file, 1, SHARED_ACL),
    "create": lambda top, file: ("create", top, b"f", (UNCHECKED, {"size": 0})),
}


@pytest.fixture
def blocks():
    return Blocks()


@pytest.fixture
async def servers(site, nursery, blocks, monkeypatch, request):
    """The old one and the new one, with replicated contents unless a test says otherwise."""

    async def here(function, *arguments):  # the clock would jump past a thread
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", here)
    if getattr(request, "param", "replicated") == "replicated":
        site.replication = RunningBlockAccess(EncryptedStore(blocks, SEAL), lambda: None, nursery)
    both = site.start(), site.start()
    for one in both:
        nursery.start_soon(one.server.data.report_idle)
    return both


@pytest.fixture
async def file(servers):
    return await servers[0].file(await servers[0].top(), data=b"first")


async def save(nfs, file, data):
    ok(await nfs.setattr(file, {"size": 0}))
    ok(await nfs.put(file, data, how=FILE_SYNC))


@pytest.mark.parametrize("newer", [b"newer", b"first"], ids=["other bytes", "the former bytes"])
@pytest.mark.parametrize("then", ["idle", "commit", "write", "truncate", "chmod", "read", "stop", "spill"])
async def test_unstable_writes_are_dropped_once_the_file_has_changed(
    servers, file, autojump_clock, monkeypatch, then, newer
):
    """It may be another client that is still at the old server."""
    old, new = servers
    written = ok(await old.put(file, b"older"))
    ok(await new.put(file, b"older", how=FILE_SYNC))
    ok(await new.put(file, newer, how=FILE_SYNC))
    if then == "spill":
        monkeypatch.setattr(replicated_backend, "FILE_HELD_MAX", 1)
    if then == "commit":
        ok(await old.commit(file))
    elif then in ("write", "spill"):
        ok(await old.put(file, newer[4:], 4, FILE_SYNC))
    elif then in ("truncate", "chmod"):
        ok(await old.setattr(file, {"size": 5} if then == "truncate" else {"mode": 0o600}))
    elif then == "read":
        assert await old.contents(file) == newer
    elif then == "stop":
        await old.server.data.close()
    await trio.sleep(15)
    assert await new.contents(file) == await old.contents(file) == newer
    assert ok(await old.commit(file)).verifier != written.verifier


@pytest.mark.parametrize("servers", ["replicated", "local"], indirect=True)
async def test_a_commit_takes_one_update_and_no_query(servers, file):
    nfs, other = servers
    written = ok(await nfs.put(file, b"second"))
    before = nfs.server.core.trips
    committed = ok(await nfs.commit(file))
    assert nfs.server.core.trips - before == 1
    assert committed.verifier == written.verifier
    assert committed.wcc.after == await other.stat(file)
    assert committed.wcc.after.size == len(b"second")


async def test_a_commit_that_drops_writes_shows_the_other_writers_attributes(servers, file):
    old, new = servers
    written = ok(await old.put(file, b"older"))
    ok(await new.put(file, b"much newer", how=FILE_SYNC))
    committed = ok(await old.commit(file))
    assert committed.verifier != written.verifier
    assert committed.wcc.after == await new.stat(file)


@pytest.mark.parametrize("behind_ns", [0, 10**9])
async def test_a_write_has_another_time_than_a_mount_gives_in_the_same_tick(servers, file, monkeypatch, behind_ns):
    ctime = ok(await servers[0].put(file, b"x")).wcc.after.ctime
    tick = ctime if behind_ns else ctime + 10**9
    monkeypatch.setattr(time, "clock_gettime_ns", lambda _: tick - behind_ns)
    monkeypatch.setattr(WALL, "_last", 0)
    assert tick + 1 < ok(await servers[0].put(file, b"x")).wcc.after.mtime < tick + 10**6


async def test_a_server_that_works_alone_drops_nothing(servers, file, autojump_clock, monkeypatch):
    nfs, _ = servers
    monkeypatch.setattr(replicated_backend, "FILE_HELD_MAX", 1)
    results = await together(*[nfs.put(file, b"x", offset) for offset in range(9)], nfs.commit(file))
    results += [await nfs.put(file, b"y"), await nfs.put(file, b"z", 1)]
    ok(await nfs.setattr(file, {"mode": 0o600}))
    results += [await nfs.put(file, b"w", 2)]
    ok(await nfs.setattr(file, {"size": 5}))
    assert {ok(result).verifier for result in results} == {ok(await nfs.commit(file)).verifier}
    assert await nfs.contents(file) == b"yzwxx"


@pytest.mark.parametrize("servers", ["replicated", "local"], indirect=True)
@pytest.mark.parametrize("waits_for", ["before_query", "before_update"])
@pytest.mark.parametrize("call", STALE_CALLS)
async def test_a_call_that_has_waited_for_the_replicas_undoes_nothing(servers, file, autojump_clock, call, waits_for):
    old, new = servers
    stale = STALE_CALLS[call](await old.top(), file)
    healed = held(getattr(old.server.core, waits_for))

    async def ask():
        try:
            await old.call(*stale)
        except CallExpired:
            return

    async with trio.open_nursery() as calls:
        calls.start_soon(ask)
        await trio.sleep(RECENT_S + 0.1)
        await save(new, file, b"newer")
        saved = await new.stat(file)
        healed.set()
    await trio.sleep(15)
    assert (await new.stat(file), await new.contents(file)) == (saved, b"newer")


@pytest.mark.parametrize("servers", ["local"], indirect=True)
async def test_a_late_write_does_not_take_over_an_emptied_file(servers, file, autojump_clock):
    old, new = servers

    async def meanwhile():
        await trio.sleep(RECENT_S + 0.1)
        ok(await new.setattr(file, {"size": 0}))

    old.server.core.before_query.append(meanwhile)
    with pytest.raises(CallExpired):
        await old.put(file, b"old", how=FILE_SYNC)
    assert await new.contents(file) == b""


async def test_a_write_that_has_waited_for_block_servers_undoes_nothing(servers, file, blocks, autojump_clock):
    old, new = servers

    async def meanwhile(some):
        del blocks.put
        await trio.sleep(RECENT_S + 0.1)
        await save(new, file, b"newer")
        await blocks.put(some)

    blocks.put = meanwhile
    with pytest.raises(CallExpired):
        await old.put(file, b"old", how=FILE_SYNC)
    assert await new.contents(file) == b"newer"


async def test_a_late_chmod_of_a_directory_undoes_nothing(servers, autojump_clock):
    old, new = servers
    top = await old.top()

    async def meanwhile():
        await trio.sleep(RECENT_S + 0.1)
        ok(await new.setattr(top, {"mode": 0o700}))

    old.server.core.before_update.append(meanwhile)
    with pytest.raises(CallExpired):
        await old.setattr(top, {"mode": 0o777})
    assert (await new.stat(top)).mode == 0o700


async def test_a_busy_directory_takes_a_chmod(servers, autojump_clock):
    one, other = servers
    top = await one.top()
    core = one.server.core
    real = core.update
    names = iter(range(1000))

    async def overtaken(*arguments):
        await other.file(top, b"%d" % next(names))
        return await real(*arguments)

    core.update = overtaken
    assert ok(await one.setattr(top, {"mode": 0o700}))
    assert (await other.stat(top)).mode == 0o700


@pytest.mark.parametrize("name", [b"g", b".nfs0001"])
async def test_a_rename_between_write_and_commit_drops_nothing(servers, file, autojump_clock, name):
    nfs, _ = servers
    top = await nfs.top()
    written = ok(await nfs.put(file, b"newer"))
    ok(await nfs.rename(top, b"f", top, name))
    assert ok(await nfs.commit(file)).verifier == written.verifier
    assert await nfs.contents(file) == b"newer"


async def test_a_late_removal_spares_the_next_file_of_that_name(site, servers, file, autojump_clock):
    old, new = servers
    top = await old.top()

    async def meanwhile():
        await trio.sleep(RECENT_S + 0.1)
        ok(await new.remove(top, b"f"))
        await new.file(top)

    old.server.core.before_update.append(meanwhile)
    with pytest.raises(CallExpired):
        await old.remove(top, b"f")
    assert await new.names(top) == [b"f"]


@pytest.mark.parametrize("seed", range(3))
async def test_two_servers_write_one_file_side_by_side(servers, file, autojump_clock, seed):
    """Each client needs longer for its part than a server waits for a COMMIT."""
    chance = Random(seed)
    length = 12

    async def write(nfs, byte, start):
        for rounds in range(1, 9):
            unstable = set()
            for offset in range(start, start + length, 3):
                for result in await together(*[nfs.put(file, byte, offset + more) for more in range(3)]):
                    unstable |= {result.verifier} if ok(result).how == UNSTABLE else set()
                await trio.sleep(1 + chance.random())
            if unstable <= {ok(await nfs.commit(file)).verifier}:
                return rounds
        pytest.fail("the writes are dropped again and again")

    assert max(await together(write(servers[0], b"a", 0), write(servers[1], b"b", length))) == 2
    assert await servers[0].contents(file) == b"a" * length + b"b" * length


async def test_stable_writes_that_race_at_two_servers_all_arrive(servers, file, autojump_clock):
    results = await together(*[servers[at % 2].put(file, b"%d" % (at % 10), at, FILE_SYNC) for at in range(20)])
    assert {result.status for result in results} == {"OK"}
    assert await servers[0].contents(file) == b"0123456789" * 2


@pytest.mark.parametrize("accepted", [False, True])
@pytest.mark.parametrize("call", ["stable write", "empty", "create"])
async def test_a_call_that_lay_in_a_stopped_servers_socket_closes_it(servers, file, monkeypatch, call, accepted):
    old, _ = servers
    stale = old.message(*STALE_CALLS[call](await old.top(), file))
    async with listening(old) as connect:
        link = await connect()
        assert await link.is_served()
        monkeypatch.setattr(arrival_times, "RECENT_S", 0.1)
        sock = link.stream.socket
        with socket.fromfd(sock.fileno(), sock.family, sock.type) as known, socket.socket() as fresh:
            if not accepted:
                fresh.connect(sock.getpeername())
            sender = known if accepted else fresh
            sender.send((1 << 31 | len(stale)).to_bytes(4) + stale)
            time.sleep(0.2)  # noqa: ASYNC251 - the server stands still
            await trio.lowlevel.wait_readable(sender)
            assert sender.recv(100) == b""
        monkeypatch.setattr(arrival_times, "RECENT_S", RECENT_S)
    assert await old.contents(file) == b"first"


@pytest.fixture
def ends():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        yield client, server


async def test_what_follows_bytes_that_lay_unread_is_late_too(ends, monkeypatch):
    client = ends[0]
    arrivals = TimestampingReader(ends[1])
    monkeypatch.setattr(arrival_times, "RECENT_S", 0.1)
    client.send(b"a")
    await trio.sleep(0.2)
    assert arrivals.receive(9) == b"a"
    client.send(b"b")
    assert arrivals.receive(9) == b"b"
    assert not arrivals.last.is_recent


async def test_a_suspend_makes_late(ends, monkeypatch):
    clocks = SimpleNamespace(time=lambda: 0.0, monotonic=lambda: 0.0)
    monkeypatch.setattr(arrival_times, "time", clocks)
    client = ends[0]
    arrivals = TimestampingReader(ends[1])
    client.send(b"a")
    clocks.time = lambda: RECENT_S + 1
    assert arrivals.receive(9) == b"a"
    assert not arrivals.last.is_recent
