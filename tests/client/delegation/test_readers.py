"""The rules of qunfs/protocol/client/lease_flushes.py."""

from dataclasses import replace

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.calls import parse_answer
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import (
    OPEN,
    RECALL,
    STEP,
    WriteBackStage,
    new_lease,
    object_of,
)
from qunfs.protocol.model.methods import TYPE_KEY
from qunfs.protocol.model.packing import pack
from tests.client.delegation.steps import row_of
from tests.support import delegation_harness as staging
from tests.support.delegation_calls import DIR, FILE, NEW, chmod, create, lookup, on_lease, remove, stat, take, touch
from tests.support.delegation_harness import USERS, Actor, DelegationHarness


@pytest.fixture
def holder(stage: DelegationHarness) -> Actor:
    return stage.holder(Mode.ASYNC)


@pytest.fixture
def reader(stage: DelegationHarness) -> Actor:
    return Actor(stage, 3)


def step(lease: bytes, steps: int, own: bytes = b""):
    return replace(on_lease(STEP, lease), argument=pack((lease[-1], steps)), lease=own)


def work_until_queued(holder: Actor) -> int:
    """Change FILE until that is queued, and return how many changes were written through."""
    for through in range(2000):
        ticket = holder.begin(chmod(FILE, 0o600))
        if ticket in holder.completions:
            return through
        assert holder.reply(ticket).ok
    raise AssertionError("the holder never queues again")


class Worker:
    """This has the holder give FILE ever later mtimes, each as soon as the last is acknowledged."""

    def __init__(self, holder: Actor, every_s: float = 0.004) -> None:
        self._every_s = every_s
        self._holder = holder
        self._ticket = 0
        self.acknowledged = 0
        self._asked = 0
        self._go_on()

    def _go_on(self) -> None:
        if not self._ticket or self._ticket in self._holder.completions:
            self.acknowledged = self._asked
            self._asked = self._asked + 1
            self._ticket = self._holder.begin(touch(FILE, self._asked))
            if self._ticket in self._holder.completions:
                self.acknowledged = self._asked
        self._holder.harness.clock.after(self._every_s, self._go_on)


def sees_all(reader: Actor, worker: Worker) -> bool:
    acknowledged = worker.acknowledged
    return not acknowledged or acknowledged <= reader.do(stat(FILE)).attributes(FILE).mtime < 1 << 40


@pytest.mark.parametrize("may_write", [True, False])
def test_a_reader_sees_what_was_acknowledged(
    stage: DelegationHarness, holder: Actor, reader: Actor, may_write: bool
) -> None:
    stage.rights[3] = replace(USERS, read_write=may_write)
    lease = holder.lease
    assert holder.knows(create(DIR, b"new"))
    assert holder.knows(remove(DIR, b"file", FILE))
    assert reader.seconds_for(lookup(DIR, b"new")) < 0.3
    assert reader.do(lookup(DIR, b"file")).status is nfsstat3.NFS3ERR_NOENT
    assert holder.lease == lease
    assert holder.knows(stat(NEW))


def test_the_step_waits_for_the_whole_queue(holder: Actor, reader: Actor) -> None:
    holder.request_s = 0.1
    assert all(holder.knows(create(DIR, b"%d" % number, NEW + 6 * number)) for number in range(50))
    assert reader.do(lookup(DIR, b"49")).ok


def test_attributes_that_come_with_a_name_are_current(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    """The root is not delegated, so only the answer that travels along names the lease."""
    holder.do(create(ROOT, b"top"))
    assert holder.knows(chmod(NEW, 0o600))
    (answer,) = reader.end(reader.begin(lookup(ROOT, b"top"))).result
    assert parse_answer(answer.followed).attributes(NEW).mode == 0o600


def test_readers_of_a_default_mount_neither_wait_nor_ask(stage: DelegationHarness, reader: Actor) -> None:
    stage.holder().is_stopped = True
    assert reader.seconds_for(stat(FILE)) < 0.005
    assert reader.counters["queries"] == 1


def test_a_lease_of_a_default_mount_has_no_stages(stage: DelegationHarness) -> None:
    lease = stage.holder().lease
    stage.other.end(stage.other.begin(step(lease, 0)))
    assert row_of(stage, lease).steps == 0


def test_a_holder_reads_its_own_objects_without_asking(stage: DelegationHarness, holder: Actor) -> None:
    holder.client.lifecycle.copies.drop(FILE)
    assert holder.seconds_for(stat(FILE)) < 0.002
    assert row_of(stage, holder.lease).stage is WriteBackStage.QUEUING


def test_a_returned_lease_is_looked_at_once(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    stage.wait(62)
    assert not holder.lease
    assert reader.seconds_for(stat(FILE)) < 0.01
    stage.wait(10)
    queries = reader.counters["queries"]
    assert reader.seconds_for(stat(DIR)) < 0.002
    assert reader.counters["queries"] == queries + 1


def test_an_idle_holder_is_waited_for_once(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    assert reader.do(stat(FILE)).ok
    stage.wait(5)
    assert reader.seconds_for(stat(FILE)) < 0.003
    assert Actor(stage, 3).seconds_for(stat(FILE)) < 0.01


@pytest.mark.full
@pytest.mark.parametrize("between_s", [0.0, 0.03, 0.09, 0.3])
def test_no_read_is_stale_while_the_holder_works(
    stage: DelegationHarness, holder: Actor, reader: Actor, between_s: float
) -> None:
    worker = Worker(holder)
    end = stage.now + 4
    while stage.now < end:
        assert sees_all(reader, worker)
        stage.wait(between_s + 0.002)
    assert holder.counters["flushes for readers"] > 2


@pytest.mark.full
@pytest.mark.parametrize("standing", ["monotonic", "wall"])
def test_either_clock_ends_a_read_pass(stage: DelegationHarness, holder: Actor, reader: Actor, standing: str) -> None:
    assert reader.do(stat(FILE)).ok
    began = stage.now
    work_until_queued(holder)
    assert holder.knows(chmod(FILE, 0o640))
    reader.slept_s, reader.skew_s = (stage.now - began, 0) if standing == "monotonic" else (0, began - stage.now)
    assert reader.mode_of(FILE) == 0o640


def test_a_pass_says_nothing_of_an_older_answer(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    assert holder.knows(chmod(FILE, 0o600))
    reader.reply_s = 0.35
    slow = reader.begin(stat(FILE))
    stage.wait(0.002)
    reader.reply_s = 0.0005
    assert reader.do(stat(DIR)).ok
    assert slow not in reader.completions
    assert reader.reply(slow).attributes(FILE).mode == 0o600


@pytest.mark.full
def test_one_read_costs_the_holder_a_few_updates(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    for _ in range(5):
        stage.wait(1)
        assert reader.do(stat(FILE)).ok
        began = stage.now
        assert work_until_queued(holder) >= 16
        assert stage.now - began < 0.15


@pytest.mark.full
def test_a_long_reader_seldom_waits(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    worker = Worker(holder)
    end = stage.now + 10
    while stage.now < end:
        assert sees_all(reader, worker)
        stage.wait(0.05)
    assert reader.counters["flushes awaited"] < 12
    queued_before = holder.counters["updates gathered"]
    stage.wait(3)
    assert holder.counters["updates gathered"] > queued_before


@pytest.mark.parametrize("may_write", [True, False])
def test_a_dead_holder_is_waited_for_once(
    stage: DelegationHarness, holder: Actor, reader: Actor, may_write: bool
) -> None:
    stage.rights[3] = replace(USERS, read_write=may_write)
    holder.is_stopped = True
    assert 2.2 < reader.seconds_for(stat(FILE)) < 2.3
    stage.wait(5)
    assert reader.seconds_for(stat(DIR)) < 0.002
    assert not may_write or reader.seconds_for(chmod(FILE, 0o600)) < 0.02


@pytest.mark.full
def test_a_holder_that_cannot_flush_stops_relying_on_its_lease(
    stage: DelegationHarness, holder: Actor, reader: Actor
) -> None:
    assert holder.knows(chmod(DIR, 0o770))
    holder.client.backlog.entries[0].is_held = True
    ticket = reader.begin(stat(FILE))
    stage.wait(2.1)
    assert not holder.knows(stat(FILE)), "a reader that misses the heartbeats goes ahead now"
    stage.wait(60)
    assert reader.reply(ticket).ok
    assert reader.seconds_for(chmod(FILE, 0o600)) < 0.02
    assert not holder.knows(stat(FILE))


def test_only_the_holder_says_that_it_has_flushed(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    holder.is_stopped = True
    for steps in (0, 1):
        reader.end(reader.begin(step(holder.lease, steps, new_lease(3, b"tag", 2))))
    assert row_of(stage, holder.lease).stage is WriteBackStage.ASKED


def test_a_read_only_client_updates_nothing_but_leases(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    stage.rights[3] = replace(USERS, read_write=False)
    on_file = replace(chmod(FILE, 0), method=RECALL, argument=pack(2))
    for call in (chmod(FILE, 0o600), on_lease(OPEN, new_lease(3, b"tag", 2)), on_file):
        assert isinstance(reader.end(reader.begin(call)).error, OperationRefused)


def test_two_mounts_cannot_both_open_the_next_lease(stage: DelegationHarness, reader: Actor) -> None:
    for serial in (1, 2):
        reader.end(reader.begin(on_lease(OPEN, new_lease(3, b"tag", serial))))
    assert row_of(stage, new_lease(3, b"tag", 0)).serial == 1


def test_a_holder_writes_through_while_disks_are_full(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    stage.set_space(SpaceLevel.LOW)
    stage.wait(0.3)
    stage.set_space(SpaceLevel.NONE)
    assert reader.seconds_for(stat(FILE)) < 0.01


@pytest.mark.full
def test_waiting_for_a_slow_holder_ends(stage: DelegationHarness, reader: Actor) -> None:
    """The holder answers each reader just before that would give up, and is queuing again at once."""
    cheat = Actor(stage, 1)
    lease = new_lease(1, b"tag", 2)
    cheat.end(cheat.begin(on_lease(OPEN, lease)))
    cheat.do(take(ROOT, lease))
    began = stage.now
    for steps in range(0, 60, 3):
        ticket = reader.begin(stat(ROOT))
        stage.wait(0.01)
        if ticket not in reader.completions:
            stage.wait(2.0)
            for later in (1, 2):
                cheat.end(cheat.begin(step(lease, steps + later, lease)))
        assert reader.reply(ticket).ok
        stage.wait(0.11)
    assert stage.now - began < 30


@pytest.mark.full
def test_a_far_reader_does_not_cost_the_holder_its_lease(
    stage: DelegationHarness, holder: Actor, reader: Actor
) -> None:
    reader.request_s = reader.reply_s = 0.075
    worker = Worker(holder, 0.02)
    end = stage.now + 40
    reads = 0
    while stage.now < end:
        assert sees_all(reader, worker)
        reads += 1
    assert not reader.counters["recalls"]
    assert reader.counters["flushes awaited"] < reads / 4


@pytest.mark.full
def test_a_reader_that_looks_every_second_leaves_most_updates_queued(
    stage: DelegationHarness, holder: Actor, reader: Actor
) -> None:
    worker = Worker(holder)
    queued_before = holder.counters["updates gathered"]
    for second in range(1, 11):
        began = stage.now
        assert sees_all(reader, worker), second
        stage.wait(began + 1 - stage.now)
    assert holder.counters["updates gathered"] - queued_before > 0.75 * worker.acknowledged


def test_many_queries_share_one_flush(holder: Actor, reader: Actor) -> None:
    reader.request_s = reader.reply_s = 0.02
    assert holder.knows(chmod(FILE, 0o600))
    tickets = [reader.begin(stat(FILE)) for _ in range(64)]
    assert {reader.reply(ticket).attributes(FILE).mode for ticket in tickets} == {0o600}
    assert reader.counters["updates"] == 1


def test_a_holder_whose_users_wait_for_a_dead_mount_still_flushes(
    stage: DelegationHarness, holder: Actor, reader: Actor
) -> None:
    dead = Actor(stage, 2, Mode.ASYNC)
    dead.get_busy()
    assert dead.do(create(ROOT, b"dead")).ok
    dead.flush()
    dead.is_stopped = True
    holder.client._buffers = 4 * stage.quorums.n
    waiting = [holder.begin(stat(NEW)) for _ in range(6)]
    assert holder.knows(chmod(FILE, 0o600))
    assert reader.mode_of(FILE) == 0o600
    assert not reader.counters["recalls"]
    assert all(holder.reply(ticket).ok for ticket in waiting)


def test_a_lease_that_is_recalled_at_through_is_looked_at_once(
    stage: DelegationHarness, holder: Actor, reader: Actor
) -> None:
    assert reader.do(stat(FILE)).ok
    holder.is_stopped = True
    assert stage.other.do(chmod(DIR, 0o777)).ok
    assert reader.do(stat(FILE)).ok
    stage.wait(10)
    queries = reader.counters["queries"]
    assert reader.do(stat(FILE)).ok
    assert reader.counters["queries"] == queries + 1


def test_an_old_lease_object_of_another_type_stops_no_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    lease = new_lease(3, b"old", 2)
    real = staging.genesis_rows
    monkeypatch.setattr(staging, "genesis_rows", lambda *a: {**real(*a), object_of(lease): {TYPE_KEY: b"other"}})
    stage = DelegationHarness()
    assert Actor(stage, 3).do(take(ROOT, lease)).ok
    assert Actor(stage, 1).do(stat(ROOT)).ok


@pytest.mark.full
def test_a_scan_asks_once(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    reader.client.use_view(View.START)
    assert holder.knows(chmod(FILE, 0o600))
    assert reader.mode_of(FILE) == 0o600
    work_until_queued(holder)
    assert reader.seconds_for(stat(FILE)) < 0.002
    assert row_of(stage, holder.lease).stage is WriteBackStage.QUEUING


def test_other_tools_never_ask(stage: DelegationHarness, holder: Actor, reader: Actor) -> None:
    reader.client.use_view(View.REPLICAS)
    holder.is_stopped = True
    assert reader.seconds_for(stat(FILE)) < 0.002
    assert row_of(stage, holder.lease).stage is WriteBackStage.QUEUING
