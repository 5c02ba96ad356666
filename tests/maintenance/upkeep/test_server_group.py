"""Jobs wait for block servers that restart, and take back those that were away for longer."""

import errno
from collections import Counter
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio

from qunfs.client.driver.client import open_client
from qunfs.maintenance.snapshots.retention import prepare_drop
from qunfs.maintenance.snapshots.scrubbing import scrub_all
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.maintenance.upkeep import server_group
from qunfs.maintenance.upkeep.garbage_collection import collect
from qunfs.maintenance.upkeep.server_group import TIMEOUT_S, BlockServerGroup
from qunfs.net.blocks.messages import Verb
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold
from tests.support.clusters import temporary_replicas
from tests.support.intruder import DAY_S, UPKEEP, Direct, Servers, asks


@pytest.fixture(autouse=True)
def few_polls(monkeypatch):
    monkeypatch.setattr(server_group, "_POLL_S", 1.0)


class Job:
    """A job of one-second steps on servers that are disconnected until given times."""

    def __init__(self):
        self.back_at = {}
        self.done = Counter()
        cluster = SimpleNamespace(quorums=threshold(1))
        self.group = BlockServerGroup(
            SimpleNamespace(cluster=cluster, unreached=self.unreached, excused_s=lambda _: 0.0)
        )

    def unreached(self):
        return [server for server, at in self.back_at.items() if trio.current_time() < at]

    def stop(self, server, for_s):
        self.back_at[server] = trio.current_time() + for_s

    async def work(self, server):
        if server in self.unreached():
            raise OSError(errno.EHOSTUNREACH, "away")
        await trio.sleep(1)
        self.done[server] += 1

    async def steps(self, count):
        for _ in range(count):
            await self.group.each(self.work)
            self.group.require_enough()


async def test_any_number_of_restarts_costs_no_step(autojump_clock):
    job = Job()
    for restart in range(12):
        await job.steps(20)
        job.stop(restart % 6, TIMEOUT_S * 0.9)
    await job.steps(1)
    assert (job.done, job.group.left_out) == (dict.fromkeys(range(6), 241), {})


async def test_a_long_job_waits_for_a_reboot(autojump_clock):
    job = Job()
    await job.steps(1)
    await trio.sleep(3600)
    job.stop(0, 5 * TIMEOUT_S)
    await job.steps(1)
    assert (job.done[0], job.group.left_out) == (2, {})


async def test_servers_that_were_away_for_long_are_taken_back_and_reported(autojump_clock):
    job = Job()
    for server in range(3):
        job.stop(server, DAY_S)
        await job.steps(2)
        job.back_at.clear()
    await job.steps(1)
    assert [job.done[server] for server in range(6)] == [5, 5, 5, 7, 7, 7]
    assert (sorted(job.group.left_out), job.group.excluded) == ([0, 1, 2], set())


async def test_a_released_program_excludes_a_server_through_left_out(autojump_clock):
    job = Job()
    job.group.left_out[0] = "its clock is wrong"
    await job.steps(1)
    assert sorted(job.done) == [1, 2, 3, 4, 5]
    job.group.left_out[1] = "its clock is wrong"
    with pytest.raises(LocalError):
        job.group.require_enough()


async def test_a_server_that_is_excluded_for_cause_stays_out(autojump_clock):
    job = Job()
    job.stop(0, 0.5)
    await job.steps(1)
    job.group.exclude(0, "its clock is wrong")
    await job.steps(2)
    assert job.done[0] == 0


async def test_two_absent_servers_end_the_job(autojump_clock):
    job = Job()
    await job.steps(1)
    job.back_at = {0: DAY_S, 1: DAY_S}
    with pytest.raises(LocalError):
        await job.steps(1)


@pytest.mark.parametrize("away_s", [0.01, 3, 50])
async def test_a_liar_that_keeps_disconnecting_cannot_stall_a_job(autojump_clock, away_s):
    job = Job()
    await job.steps(1)

    async def work(server):
        if server == 0:
            job.stop(0, away_s)
        await job.work(server)

    for _ in range(200):
        await job.group.each(work)
    assert autojump_clock.current_time() < 350  # Simulated seconds, of which the work takes 200.


@pytest.fixture(scope="module")
def running():
    with temporary_replicas(1, "async", contents="replicated") as system:
        yield system.cluster


@pytest.fixture
async def servers(running, tmp_path, monkeypatch):
    """Provide in-process block servers with ten files of one block."""
    monkeypatch.setattr(server_group, "_POLL_S", 0.002)
    with closing(Servers(running, tmp_path / "servers")) as made:
        async with open_client(running, UPKEEP, REGISTRY) as made.core:
            async with made.user() as user:
                await user.clear()
                for number in range(10):
                    await user.write(b"%d" % number, b"file %d" % number)
            yield made


def miss_the_first_step(servers, away):
    """Disconnect a server until another gets a request, and return the verbs that it gets afterwards."""
    servers.disconnected = {away}
    verbs = set()
    seen = set()

    async def before(_, server, request):
        if server in seen:
            servers.disconnected.clear()
        seen.add(server)
        verbs.update(verb for verb in Verb if server == away and asks(request, verb))

    servers.before = before
    return verbs


@pytest.mark.full
async def test_a_snapshot_and_a_rebuild_outlast_restarts(servers, nursery):
    restarts = servers.restart_in_turn(nursery)
    async with servers.user() as user:
        taken = await SnapshotCreator(user.survey).take(DAY_S)
    assert (taken.left_out, taken.snapshot.head.lost_blocks, len(set(restarts)) > 2) == ({}, 0, True)
    before = [{listed.name for listed in one.store.page(b"")} for one in servers.answerers]
    servers.replace(0)
    restarts = servers.restart_in_turn(nursery)
    done = await servers.scrub()
    assert (done.undone(), len(set(restarts)) > 2) == ("", True)
    assert [{listed.name for listed in one.store.page(b"")} for one in servers.answerers] == before
    assert [len(one.store.catalog()) for one in servers.answerers] == [1] * 6


@pytest.mark.full
async def test_a_sweep_resumes_and_counts_nothing_twice(servers, monkeypatch):
    await servers.take()
    listing = Direct.listing
    condemn = Direct.condemn
    pages = Counter()

    async def short_pages(blocks, server, after=b""):
        return (await listing(blocks, server, after))[:1]

    async def restarting(blocks, server, *more):
        pages[server] += 1
        if pages[server] == 2:
            servers.disconnected.add(server)
            nursery.start_soon(come_back, server)
            raise OSError(errno.EHOSTUNREACH, "away")
        return await condemn(blocks, server, *more)

    async def come_back(server):
        await trio.sleep(0.001)
        servers.disconnected.remove(server)

    async with servers.user() as user:
        await user.clear()
        expected = await collect(user.survey, 10**15)
    monkeypatch.setattr(Direct, "listing", short_pages)
    monkeypatch.setattr(Direct, "condemn", restarting)
    async with servers.user() as user, trio.open_nursery() as nursery:
        done = await collect(user.survey, 10**15)
    assert (done.servers, done.left_out) == (expected.servers, {})
    assert [pages[one.server] for one in done.servers] == [one.pinned + (one.pinned > 1) for one in done.servers]


@pytest.mark.full
async def test_a_server_that_missed_the_start_is_used_but_not_swept_or_called_scrubbed(servers):
    verbs = miss_the_first_step(servers, 0)
    async with servers.user() as user:
        assert list((await SnapshotCreator(user.survey).take(DAY_S)).left_out) == [0]
    assert Verb.ENTER in verbs
    verbs = miss_the_first_step(servers, 0)
    async with servers.user() as user:
        assert list((await collect(user.survey, 0)).left_out) == [0]
    assert Verb.LIST not in verbs
    servers.restart(0, without="pins.db")
    verbs = miss_the_first_step(servers, 0)
    async with servers.user() as user:
        assert list((await scrub_all(user.survey)).left_out) == [0]
    assert (Verb.ENTER_COPY in verbs, Verb.SCRUBBED in verbs) == (True, False)


@pytest.mark.full
async def test_a_server_that_missed_a_step_keeps_its_pins_in_a_drop(servers):
    old = await servers.take()
    _ = await servers.take()
    verbs = miss_the_first_step(servers, 0)
    async with servers.user() as user:
        cutoffs = await prepare_drop(user.survey, {old.listing.name})
    assert (Verb.RETAIN in verbs, [bool(cutoff) for cutoff in cutoffs]) == (True, [False] + [True] * 5)


@pytest.mark.parametrize(("excused", "is_hurried", "left_out"), [(1, False, []), (0.5, False, [0]), (1, True, [0])])
async def test_waiting_for_the_clients_own_link_is_no_lag(autojump_clock, excused, is_hurried, left_out):
    async def work(server):
        await trio.sleep(0 if server else 3 * TIMEOUT_S)

    group = Job().group
    group.blocks.excused_s = lambda _: excused * trio.current_time()
    if is_hurried:
        group.hurry(1)
    for _ in range(3):
        await group.each(work)
    assert list(group.left_out) == left_out
