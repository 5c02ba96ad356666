"""NFS clients against mounts and the clients of other servers.  No sockets, so that the clock can jump."""

import math
from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio

from qunfs.client.locks.ranges import LockKind
from qunfs.nfsd.arrival_times import RECENT_S, ArrivalTime, CallExpired
from qunfs.nfsd.locks.callbacks import TIMEOUT_S, Callbacks
from qunfs.nfsd.locks.cluster_locking import server_locks
from qunfs.nfsd.rpc import Peer
from qunfs.protocol.model.errors import LocalError
from tests.nfsd.in_process import together
from tests.nfsd.locks.servers import GRACE_S, cluster
from tests.support.metadata import ROOT_USER
from tests.support.nfs_caller import ok
from tests.support.nfs_tcp import held
from tests.support.nlm_client import BLOCKED, DEADLCK, DENIED, GRACE, GRANTED, regains
from tests.support.rfc1813 import GUARDED

__all__ = ["cluster"]


pytestmark = pytest.mark.full


POLL_S = 30
"""How often Linux asks again for a lock that it waits for."""


async def test_ranges_hold_between_servers(cluster, autojump_clock):
    async with cluster.serving(2) as (ann, _), cluster.serving(3) as (_, bob):
        assert await ann.lock(10, 5) == await bob.lock(15, 5) == await bob.test(0, 10) == GRANTED
        assert await bob.lock(14, 1) == await ann.lock(19, 1, exclusive=False) == DENIED
        assert await bob.test(0, 11) == (True, 10, 5)
        assert await ann.unlock() == await bob.lock(14, 1) == GRANTED


@pytest.mark.parametrize("kind", [LockKind.FLOCK, LockKind.RECORD])
async def test_a_lock_of_the_whole_file_excludes_both_kinds_of_a_mount(cluster, autojump_clock, kind):
    async with cluster.serving() as (ann, _):
        assert await ann.lock() == GRANTED
        assert not await cluster.mount_gets(kind)
        await ann.unlock()
        assert await cluster.mount_gets(kind)
        assert await ann.lock(exclusive=False) == DENIED
        assert await ann.lock(0, 5) == (GRANTED if kind is LockKind.FLOCK else DENIED)


@pytest.mark.parametrize("cancels", [False, True])
async def test_who_waits_for_a_mount_is_called_back(cluster, autojump_clock, cancels):
    async with cluster.serving() as (ann, _):
        assert await cluster.mount_gets()
        assert await ann.lock(block=True) == await ann.lock(block=True) == BLOCKED
        if cancels:
            assert await ann.cancel() == GRANTED
        cluster.mount.unlock(cluster.whole())
        await trio.sleep(1)
        assert cluster.daemons.offered == ([] if cancels else [ann.address])
        assert await cluster.mount_gets() == cancels


async def test_a_deadlock_between_clients_is_told(cluster, autojump_clock):
    async with cluster.serving() as (ann, bob):
        assert await ann.lock(0, 1) == await bob.lock(1, 1) == GRANTED
        assert [await ann.lock(1, 1, block=True), await bob.lock(0, 1, block=True)] == [BLOCKED, DEADLCK]


async def test_a_counter_under_locks_at_two_servers_misses_nothing(cluster, autojump_clock):
    async def count(client):
        for _ in range(5):
            while await client.lock() != GRANTED:  # noqa: ASYNC110 - as a client polls
                await trio.sleep(0.1)
            assert await client.save(b"%3d" % (int(await client.read() or 0) + 1)) == "OK"
            await client.unlock()

    async with cluster.serving(2) as here, cluster.serving(3) as there:
        await together(*map(count, here + there))
        assert await here[0].read() == b" 20"


@pytest.mark.parametrize("by", ["unlock", "reboot"])
async def test_the_next_holder_sees_what_was_not_committed(cluster, autojump_clock, by):
    async with cluster.serving(2) as (ann, _), cluster.serving(3) as (_, bob):
        await ann.lock()
        ok(await ann.nfs.put(ann.file, b"hers"))
        await (ann.unlock() if by == "unlock" else ann.notify(ann.name, 5))
        assert await bob.lock() == GRANTED
        assert await bob.read() == b"hers"


@pytest.mark.parametrize("until", ["unlock", "reboot"])
async def test_a_client_whose_lock_is_broken_is_fenced_and_nobody_else(cluster, autojump_clock, until):
    async with cluster.serving() as (ann, bob):
        top = await ann.nfs.top()
        other = await bob.nfs.file(top, b"other")
        await ann.lock()
        ok(await ann.nfs.put(ann.file, b"hers"))
        his = ok(await bob.nfs.put(other, b"his"))
        await cluster.admin().break_all(b"/d/file")
        await trio.sleep(5)
        assert await bob.read() == b""
        assert ok(await bob.nfs.commit(other)).verifier != his.verifier, "he must send them again"
        assert await bob.lock() == GRANTED
        assert await bob.save(b"his") == await replace(ann, uid=5).save(b"his") == "OK"
        calls = [
            ("commit", ann.file),
            ("read", ann.file),
            ("remove", top, b"other"),
            ("create", top, b"n", (GUARDED, {})),
        ]
        assert {await ann.save(b"hers"), *[(await ann.nfs.call(*call)).status for call in calls]} == {"IO"}
        await (ann.unlock() if until == "unlock" else ann.notify(ann.name, 5))
        assert await ann.read() == b"his"
        assert await ann.save(b"hers") == "OK"


async def test_a_write_that_is_under_way_when_its_lock_is_broken_does_not_land(cluster, autojump_clock):
    async with cluster.serving() as (ann, bob):
        await ann.lock()
        core = cluster.cores[2]

        async def overtaken(*calls):
            del core.query
            answers = await core.query(*calls)
            await cluster.admin().break_all(b"/d/file")
            await trio.sleep(1)
            return answers

        await trio.sleep(0.1)  # between two queries of the mailbox
        core.query = overtaken
        with pytest.raises(CallExpired):
            await ann.save(b"hers")
        assert await bob.read() == b""


async def test_a_server_that_was_cut_off_loses_its_locks_and_fences_their_holders(cluster, autojump_clock):
    async with cluster.serving(2) as (ann, _), cluster.serving(3) as (_, bob):
        await ann.lock()
        ok(await ann.nfs.put(ann.file, b"hers"))
        healed = held(cluster.cores[2].before_query, 9)
        cluster.cores[2].before_update += [healed.wait] * 9
        assert await bob.lock() == GRANTED
        healed.set()
        await trio.sleep(5)
        assert (await ann.save(b"hers"), await bob.read()) == ("IO", b"")


async def test_nobody_gets_a_lock_while_it_can_be_reclaimed(cluster, autojump_clock):
    async with cluster.serving() as (ann, _):
        await ann.lock()
    async with cluster.serving() as (ann, bob):
        assert not await cluster.mount_gets()
        await trio.sleep(GRACE_S - 5)
        assert not await cluster.mount_gets()
        assert await regains(cluster.manager, ann)
        assert (await ann.save(b"hers"), await bob.save(b"his")) == ("JUKEBOX", "OK")
        await trio.sleep(10)
        assert not await cluster.mount_gets()
        assert await ann.save(b"hers") == "OK"


async def test_a_server_that_is_stopped_keeps_only_what_is_held(cluster, autojump_clock):
    async with cluster.serving(incarnation=server_locks) as (ann, _):
        await ann.lock(10, 5)
    assert brief(await cluster.admin().below(b"/")) == [("held", "fcntl", 10, 15, ann.svid, "127.0.21.2 ann")]
    async with cluster.serving() as (ann, _):
        assert [await regains(cluster.manager, ann, at, 5) for at in (10, 20)] == [True, False]


async def test_what_is_not_reclaimed_is_free_after_the_grace_period(cluster, autojump_clock):
    async with cluster.serving() as (ann, _):
        await ann.lock()
    async with cluster.serving():
        began = trio.current_time()
        assert await cluster.mount.request(cluster.whole(), ROOT_USER, wait=True).outcome() is None
        assert GRACE_S <= trio.current_time() - began < GRACE_S + 2


async def test_a_lock_that_somebody_else_has_had_cannot_be_reclaimed(cluster, autojump_clock):
    async with cluster.serving() as (ann, _):
        await ann.lock()
    assert await cluster.mount_gets()
    await cluster.mount.close()
    async with cluster.serving() as (ann, _):
        assert await ann.save(b"hers") == "JUKEBOX"
        assert not await regains(cluster.manager, ann)
        await trio.sleep(GRACE_S + 1)
        assert await ann.save(b"hers") == "IO"


async def test_a_broken_lock_cannot_be_reclaimed_under_a_later_claim(cluster, autojump_clock):
    async with cluster.serving() as (ann, bob):
        await ann.lock()
        await cluster.admin().break_all(b"/d/file")
        await trio.sleep(5)
        assert await bob.lock() == await bob.unlock() == GRANTED
    async with cluster.serving() as (ann, _):
        assert not await regains(cluster.manager, ann)


async def test_the_grace_period_waits_for_the_replicas(cluster, autojump_clock):
    async with cluster.serving() as (ann, _):
        assert await ann.lock(0, 1) == await ann.lock(5, 1) == GRANTED
    healed = held(cluster.cores[2].before_query, 9)
    async with cluster.serving() as (ann, bob), trio.open_nursery() as calls:

        async def heal():
            await trio.sleep(2 * GRACE_S)
            healed.set()

        calls.start_soon(heal)
        assert [await regains(cluster.manager, ann, at, 1) for at in (0, 5)] == [True, True]
        assert await bob.lock(9, 1) == GRACE


@pytest.mark.parametrize("has_lock", [False, True])
async def test_a_client_that_cannot_be_told_of_a_restart_changes_nothing(cluster, autojump_clock, has_lock):
    async with cluster.serving() as (ann, _):
        await ann.lock()
    cluster.daemons.deaf.add(ann.address)
    async with cluster.serving() as (ann, bob):
        await trio.sleep(GRACE_S + 1)
        assert [await one.save(b"new") for one in (ann, ann, bob)] == ["IO", "IO", "OK"]
        cluster.daemons.deaf.clear()
        if has_lock:
            cluster.daemons.on_restart[ann.address] = lambda: ann.lock(reclaim=True)
        assert await ann.save(b"hers") == ("IO" if has_lock else "OK")


async def test_a_client_that_brings_a_lock_from_another_server_is_fenced(cluster, autojump_clock):
    """That server had another contents folder, so this one knows nothing of the client."""
    async with cluster.serving(2) as (ann, _):
        await ann.lock(0, 1)
    async with cluster.serving(3) as (ann, bob):
        assert await bob.lock(1, 1) == GRANTED
        cluster.manager.is_advertised = True
        cluster.daemons.on_restart[ann.address] = lambda: ann.lock(0, 1, reclaim=True)
        cluster.daemons.on_restart[bob.address] = lambda: bob.lock(1, 1, reclaim=True)
        assert (await ann.save(b"hers"), await bob.save(b"his")) == ("IO", "OK")
        assert cluster.daemons.on_restart == {}


@pytest.mark.parametrize("silence_s", [0, TIMEOUT_S])
async def test_a_client_whose_statd_has_ended_is_fenced_only_if_it_has_locks(cluster, autojump_clock, silence_s):
    async with cluster.serving(2) as (ann, _):
        await ann.lock(0, 1)
    async with cluster.serving(3) as (ann, bob):
        cluster.manager.is_advertised = True
        cluster.daemons.deaf = {ann.address, bob.address}
        cluster.daemons.lockers = {ann.address}
        cluster.daemons.slow_s = dict.fromkeys(cluster.daemons.deaf, silence_s)
        assert (await ann.save(b"hers"), await bob.save(b"his")) == ("IO", "OK")
        cluster.daemons.deaf = set()
        cluster.daemons.slow_s = {}
        assert await ann.save(b"told") == "OK"


async def test_a_slow_statd_is_waited_for_once(cluster, autojump_clock):
    """The client connects anew, since its call has become late meanwhile."""
    async with cluster.serving(3) as (ann, _):
        cluster.manager.is_advertised = True
        cluster.daemons.lockers = {ann.address}
        cluster.daemons.slow_s = {ann.address: RECENT_S + 1}
        for _ in range(2):
            arrival = ArrivalTime(trio.current_time(), math.inf, trio.current_time())
            await cluster.manager.admit_change(Peer(ip_address(ann.address), 700), ann.uid, cluster.obj, arrival)
        assert arrival.is_recent


async def test_a_client_that_comes_back_with_a_lock_of_another_server_is_fenced(cluster, autojump_clock, monkeypatch):
    def connect():
        at = trio.current_time()
        monkeypatch.setattr(ArrivalTime, "now", lambda: ArrivalTime(trio.current_time(), math.inf, at))

    async with cluster.serving(3) as (ann, _):
        cluster.manager.is_advertised = True
        connect()
        assert await ann.save(b"first") == "OK"
        state = cluster.manager.state
        cluster.daemons.on_restart[ann.address] = lambda: ann.lock(0, 1, reclaim=True)
        await trio.sleep(2 * RECENT_S)
        assert await ann.save(b"on the same connection") == "OK"
        connect()
        assert await ann.save(b"without a pause") == "OK"
        await trio.sleep(2 * RECENT_S)
        connect()
        assert await ann.save(b"back") == "IO"
        assert cluster.manager.state > state  # or Linux would not reclaim


async def test_clients_behind_firewalls_do_not_keep_a_free_lock_from_each_other(cluster, autojump_clock, monkeypatch):
    """Each asks again just while the lock is offered to one of the others."""

    async def never(*_arguments):
        await trio.sleep(math.inf)

    async def use(client):
        while await client.lock(block=True) != GRANTED:  # noqa: ASYNC110 - as a client polls
            await trio.sleep(POLL_S)
        await client.unlock()

    monkeypatch.setattr(Callbacks, "_connect", never)
    async with cluster.serving(callbacks=Callbacks("127.0.0.1", 0)) as (ann, _):
        await ann.lock()
        with trio.fail_after(4 * POLL_S):
            async with trio.open_nursery() as clients:
                for number in range(3, 6):
                    clients.start_soon(use, replace(ann, address=f"127.0.21.{number}"))
                    await trio.sleep(POLL_S / 3)
                await trio.sleep(1)
                await ann.unlock()


def brief(rows):
    return [(row["state"], row["kind"], row["start"], row["end"], row["pid"], row["nfs_client"]) for row in rows]


async def test_holders_and_waiters_are_listed_and_only_holders_are_broken(cluster, autojump_clock):
    async with cluster.serving() as (ann, _):
        assert await ann.lock(10, 5) == GRANTED
        hers = ("held", "fcntl", 10, 15, ann.svid, "127.0.21.2 ann")
        assert brief(await cluster.admin().below(b"/")) == [hers], "not all that the server has claimed"
        waiting = cluster.mount.request(cluster.whole(LockKind.RECORD), ROOT_USER, wait=True)
        await trio.sleep(1)
        rows = await cluster.admin().below(b"d/")
        assert brief(rows) == [hers, ("waiting", "fcntl", 0, None, 77, None)]
        assert [(row["path"], row["client"], row["answers"]) for row in rows] == [
            ("/d/file", name, True) for name in ("two", "four")
        ]
        assert brief(await cluster.admin().break_all(b"/d/file")) == [hers]
        assert await waiting.outcome() is None


async def test_a_dead_holder_is_listed_as_silent(cluster, autojump_clock):
    async with cluster.serving() as (ann, _):
        await ann.lock(10, 5)
    assert [(row["state"], row["answers"]) for row in await cluster.admin().below(b"/d/file")] == [("claimed", False)]


async def test_only_a_file_that_is_there_has_locks_to_break(cluster, autojump_clock):
    for path, words in ((b"/d", "is a directory"), (b"/d/none", "there is no /d/none")):
        with pytest.raises(LocalError, match=words):
            await cluster.admin().break_all(path)
