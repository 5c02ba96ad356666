"""Old entries of the duplicate cache go, and no update runs twice for that (protocol.md, "Exactly once")."""

import errno
import struct
from dataclasses import replace

import msgpack
import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.fuse_client.binding.handlers import fuse_error
from qunfs.nfs.types import nfsstat3
from qunfs.nfsd.statuses import status_of
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.objects.receipts import spent_bytes
from qunfs.protocol.client import update, update_round
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OutcomeUnknown, WrongClock
from qunfs.protocol.model.lease import LEASE_TYPE, home_of_chains
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID, Code, Operation, parse_operation_untrusted
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import PROTOCOL_END
from qunfs.protocol.replica import duplicate_requests
from qunfs.protocol.replica.duplicate_requests import SWEPT_MAX, key_of, outdated_bytes
from qunfs.protocol.replica.execution import run_update
from qunfs.protocol.store.interface import MemoryRows, Overlay
from tests.support.delegation_calls import (
    COUNTER,
    DIR,
    FILE,
    INCREMENT,
    USER,
    chmod,
    create,
    file,
    link,
    lookup,
    mkdir,
    remove,
    stat,
    vain,
)
from tests.support.delegation_harness import Actor, DelegationHarness
from tests.support.receipts import once

MINUTE = 60 * 10**9
HOUR = 60 * MINUTE
DAY = 24 * 60 * MINUTE
START = 20_000 * DAY


class Home:
    """A counter, and what a replica does with its updates."""

    def __init__(self):
        self.view = Overlay(MemoryRows(), b"counter", {})

    def run(self, session, time, client=1, sequence=1, version=0, **more):
        call = ((COUNTER,), ("counter",), INCREMENT.method, version or DEFAULT_LIMITS.protocol, pack(None), USER)
        wire = Operation(*call, START + time, COUNTER, session.to_bytes(16), sequence, **more).wire
        method = REGISTRY.find(INCREMENT.method, 1)
        operation = parse_operation_untrusted(wire)
        run = run_update(method, operation, client, {COUNTER: self.view}, DEFAULT_LIMITS, REGISTRY)
        return msgpack.unpackb(run.answer) if run.code is Code.OK else run.code

    def entries(self):
        return len(list(self.view.scan(b"\0d", b"\0e")))


def test_old_entries_of_any_client_go_with_a_later_update():
    home = Home()
    for session in range(48):
        home.run(session, 0, client=1 + session % 3)
    assert outdated_bytes(home.view, START + 59 * MINUTE) == 0 < outdated_bytes(home.view, START + 61 * MINUTE)
    home.run(0, 61 * MINUTE, sequence=2)
    assert (home.entries(), outdated_bytes(home.view, START + 61 * MINUTE)) == (1, 0)


def test_an_update_whose_entry_is_dropped_does_not_run_again():
    home = Home()
    assert [home.run(1, 0), home.run(2, 2 * HOUR, client=2)] == [1, 2]
    assert home.run(1, 2 * HOUR, since=START) is Code.FORGOTTEN
    assert home.run(3, 2 * HOUR, since=START, client=3) == 3, "another client has lost nothing"
    assert home.run(1, 2 * HOUR, sequence=2) == 4


def test_it_does_not_run_again_although_its_clock_was_set_back_before_it_ran():
    home = Home()
    assert [home.run(1, 0, since=START + 5 * MINUTE), home.run(2, 2 * HOUR)] == [1, 2]
    assert home.run(1, 2 * HOUR, since=START + 5 * MINUTE) is Code.FORGOTTEN


def test_no_clock_that_is_admitted_drops_what_another_needs():
    home = Home()
    window = DEFAULT_LIMITS.client_time_window_ns
    home.run(1, -window)
    home.run(2, 30 * MINUTE + window, client=2, since=START + 999 * DAY)
    assert home.run(1, 30 * MINUTE, since=START - window) == 1


def test_long_answers_are_kept_for_sixteen_sessions():
    home = Home()
    for session in range(20):
        home.run(session, session * 1000)
        key = key_of(1, session.to_bytes(16))
        home.view.put(key, home.view.get(key) + bytes(10_000))
    assert home.entries() == DEFAULT_LIMITS.sessions_per_client
    assert home.run(3, 3000) is Code.FORGOTTEN


def test_answers_that_grow_are_kept_for_sixteen_sessions_too():
    home = Home()
    for sequence, answer in ((1, b"short"), (2, bytes(10_000))):
        for session in range(40):
            key = key_of(1, session.to_bytes(16))
            operation = Operation((), (), "", 1, b"", USER, START + 100 * sequence + session, sequence=sequence)
            duplicate_requests.remember(home.view, key, home.view.get(key), operation, answer, 16)
    assert sum(len(entry) > 10_000 for _, entry in home.view.scan(b"\0d", b"\0e")) == 16


def test_one_update_drops_a_bounded_number_and_later_ones_the_rest():
    home = Home()
    template = Home()
    template.run(0, 0)
    for client in range(SWEPT_MAX + 100):
        home.view.put(key_of(client, bytes(16)), template.view.get(key_of(1, bytes(16))))
    home.run(1, 2 * HOUR, client=300)
    assert home.entries() == 101
    home.run(2, 2 * HOUR, client=300)
    assert home.entries() == 2


def test_entries_of_the_releases_answer_and_then_grow_old():
    home = Home()
    chain = pack((3, bytes(16), b""))
    for session, answer in ((1, pack(41)), (2, chain)):
        home.view.put(b"\0d\0\0\0\1" + session.to_bytes(16), struct.pack(">QQ", 1, 77) + answer)
    assert [home.run(1, 0), home.run(3, 0, client=2), home.run(1, 0)] == [41, 1, 41]
    home.run(4, 20 * DAY, client=2)
    assert home.run(1, 20 * DAY, since=START - DAY) is Code.FORGOTTEN
    assert home.run(2, 20 * DAY, since=START - DAY, lasting=True) == msgpack.unpackb(chain)


# ---- clients and replicas


def test_a_client_whose_replies_were_lost_for_hours_is_told_that_nobody_knows():
    stage = DelegationHarness()
    late = Actor(stage, 1)
    twin = Actor(stage, 1)
    assert late.end(late.begin(INCREMENT)).result == pack(1)
    late.is_stopped = True
    ticket = late.begin(INCREMENT)
    stage.wait(1)
    stage.now += 7200
    for expected in range(3, 40):  # until no replica has the version
        assert twin.end(twin.begin(INCREMENT)).result == pack(expected)
    for server in range(6):
        stage.start_on(server, stage.stores[server])
    late.is_stopped = False
    late.set_timer(late.now())
    assert isinstance(late.end(ticket).error, OutcomeUnknown)
    assert late.end(late.begin(INCREMENT)).result == pack(40)


@pytest.mark.pure
def test_a_first_attempt_runs_although_a_twin_with_a_fast_clock_has_moved_the_horizon(monkeypatch):
    monkeypatch.setattr(duplicate_requests, "CLIENT_BYTES_MAX", 0)
    stage = DelegationHarness()
    for _ in range(17):
        twin = Actor(stage, 1)
        twin.skew_s = 300
        twin.end(twin.begin(INCREMENT))
    newcomer = Actor(stage, 1)
    assert newcomer.end(newcomer.begin(INCREMENT)).result == pack(18)
    assert newcomer.counters["method"] == 2


def test_no_answer_is_kept_from_the_far_future():
    stage = DelegationHarness()
    numbered = replace(INCREMENT, session=b"s" * 16, sequence=1, is_first_try=True, since=stage.wall_ns + 999 * DAY)
    assert isinstance(stage.other.end(stage.other.begin(numbered)).error, WrongClock)


def test_an_update_runs_when_a_clock_that_was_far_ahead_is_set():
    stage = DelegationHarness()
    actor = Actor(stage, 1)
    actor.skew_s = 86400
    ticket = actor.begin(INCREMENT)
    actor.skew_s = 0
    assert actor.end(ticket).result == pack(1)


def test_a_chain_from_a_clock_that_was_far_ahead_runs_once_and_moves_no_horizon():
    stage = DelegationHarness()
    holder = stage.holder(Mode.ASYNC)
    holder.skew_s = 365 * 86400
    stage.wait(0.5)
    assert holder.knows(link(FILE, DIR, b"second"))
    assert isinstance(holder.flush().error, WrongClock)
    again = holder.restart()
    stage.wait(2)
    assert (again.flush().error, again.client.sender.refused) == (None, 0)
    again.get_busy(1)
    stage.wait(3)
    assert again.do(mkdir(ROOT, b"other", DIR + 6)).ok
    assert again.knows(chmod(DIR + 6, 0o700))
    stage.down = range(6)
    again.is_stopped = True
    again.client.submit_flush(again.now())
    again.go_on()
    stage.down = ()
    last = again.restart()
    assert (last.flush().error, last.log, last.mode_of(DIR + 6)) == (None, [], 0o700)
    assert last.do(stat(FILE)).attributes(FILE).nlink == 2


@pytest.mark.parametrize("skew_s", [-300, 300])
def test_a_chain_from_the_future_leaves_with_any_clock_that_replicas_admit(skew_s):
    stage = DelegationHarness()
    holder = stage.holder(Mode.ASYNC)
    holder.skew_s = 86400
    stage.wait(0.5)
    assert holder.knows(link(FILE, DIR, b"second"))
    assert isinstance(holder.flush().error, WrongClock)
    holder.skew_s = skew_s
    stage.wait(5)
    assert (holder.flush().error, holder.client.sender.refused) == (None, 0)
    assert stage.other.do(stat(FILE)).attributes(FILE).nlink == 2


@pytest.mark.parametrize("skew_s", [-300, 0, 300])
def test_a_chain_from_the_future_that_is_in_doubt_leaves_with_any_such_clock_too(skew_s):
    stage = DelegationHarness()
    holder = stage.holder(Mode.ASYNC)
    holder.skew_s = 86400
    stage.wait(0.5)
    stage.down = range(6)
    assert holder.knows(link(FILE, DIR, b"second"))
    stage.wait(1)
    assert holder.client.backlog.last_unsent() is None
    stage.down = ()
    again = holder.restart(skew_s)
    stage.wait(5)
    assert (again.flush().error, again.client.sender.refused) == (None, 0)
    assert stage.other.do(stat(FILE)).attributes(FILE).nlink == 2


def _holder_with_a_horizon():
    stage = DelegationHarness()
    holder = stage.holder(Mode.ASYNC)
    for place in (6, 12):  # The chain of the first of these mounts drops an answer, and so makes a horizon.
        holder.is_stopped = True
        stage.now += 40 * 86400
        holder = holder.restart()
        holder.get_busy(1)
        stage.wait(3)
        assert holder.do(mkdir(ROOT, b"%d" % place, DIR + place)).ok
        if place == 6:
            assert holder.knows(chmod(DIR + place, 0o700))
        assert holder.flush().error is None
    return stage, holder


@pytest.mark.parametrize("ago_s", [0, 1])
def test_nothing_is_queued_with_a_clock_that_was_set_back(ago_s):
    stage, holder = _holder_with_a_horizon()
    holder.skew_s = -365 * 86400
    stage.wait(ago_s)
    assert isinstance(holder.end(holder.begin(chmod(DIR + 12, 0o700))).error, WrongClock)
    assert not holder.client.backlog.entries
    holder.skew_s = 0
    assert holder.do(chmod(DIR + 12, 0o700)).ok
    _require_arrival(stage, holder)


@pytest.mark.full
@pytest.mark.parametrize("by_successor", [False, True])
@pytest.mark.parametrize("then", ["refusal", "last attempt", "kill", "outage and kill"])
def test_what_was_queued_before_that_runs_when_the_clock_is_set(by_successor, then):
    stage, holder = _holder_with_a_horizon()
    assert holder.knows(chmod(DIR + 12, 0o700))
    holder.skew_s = -365 * 86400
    stage.down = range(6 if "outage" in then else 0)
    if by_successor:
        holder = holder.restart(holder.skew_s)
    if then == "refusal":
        assert isinstance(holder.flush().error, WrongClock)
    elif then == "last attempt":
        stage.until(lambda: holder.counters["retries"] >= 2)
    else:
        stage.wait(5 if "outage" in then else 0.0001)
        holder = holder.restart()
    holder.skew_s = 0
    stage.down = ()
    _require_arrival(stage, holder)


def test_a_chain_from_a_clock_that_was_behind_the_horizon_runs_when_the_clock_is_set():
    stage, holder = _holder_with_a_horizon()
    holder.skew_s = -365 * 86400
    holder.client.lifecycle._checked_ns -= 365 * 86400 * 10**9  # Released journals may have such updates.
    assert holder.knows(chmod(DIR + 12, 0o700))
    assert isinstance(holder.flush().error, WrongClock)
    holder.skew_s = 0
    _require_arrival(stage, holder)


@pytest.mark.parametrize("skew_s", [-86400, 540, 86400])
def test_a_clock_that_is_set_while_the_lease_opens_stops_no_queue(skew_s):
    stage = DelegationHarness()
    holder = Actor(stage, 1, Mode.ASYNC)
    holder.do(vain(ROOT))
    before = holder.counters["updates"]
    holder.skew_s = skew_s
    stage.until(lambda: holder.counters["updates"] > before)
    holder.skew_s = 0
    stage.wait(15)
    holder.get_busy(1)
    assert holder.do(mkdir(ROOT, b"dir", DIR + 12)).ok
    assert holder.knows(chmod(DIR + 12, 0o700))
    _require_arrival(stage, holder)


def test_a_clock_that_is_set_back_while_the_lease_opens_queues_nothing():
    stage = DelegationHarness()
    holder = Actor(stage, 1, Mode.ASYNC)
    holder.do(vain(ROOT))
    before = holder.counters["updates"]
    stage.until(lambda: holder.counters["updates"] > before)
    holder.skew_s = -365 * 86400
    stage.wait(1)
    assert (holder.counters["leases"], holder.lease) == (1, b"")


def test_all_clocks_may_be_set_back_together():
    stage, holder = _holder_with_a_horizon()
    holder.skew_s = stage.other.skew_s = -7200
    stage.skews = dict.fromkeys(range(6), -7200)
    stage.wait(0.5)
    assert holder.do(chmod(DIR + 12, 0o700)).ok
    _require_arrival(stage, holder)


def test_entries_from_the_future_are_evicted_first():
    home = Home()
    for session in range(256):
        home.run(session, 365 * DAY)
    assert home.run(0, 0, sequence=2) == 257
    home.run(256, MINUTE)
    assert home.run(0, 0, sequence=2) == 257


def test_an_update_without_a_protocol_evicts_by_age_as_in_every_release():
    home = Home()
    for session in range(256):
        home.run(session, 365 * DAY)
    assert home.run(0, 0, sequence=2) == 257
    home.run(256, MINUTE, version=PROTOCOL_END)
    assert home.run(0, 0, sequence=2) == Code.FORGOTTEN


def test_a_few_entries_from_the_future_are_kept():
    home = Home()
    assert home.run(0, 0, since=START + DAY) == 1
    for session in range(1, 260):
        home.run(session, session * 1000)
    assert home.run(0, 0, since=START + DAY) == 1


def _stage_with_a_future_horizon(first=INCREMENT):
    stage = DelegationHarness()
    actor = Actor(stage, 1)
    stage.set_clocks(365 * 86400)
    actor.end(actor.begin(first))
    stage.now += 31 * 86400
    assert stage.other.end(stage.other.begin(INCREMENT)).result == pack(2)
    stage.set_clocks(0)
    return stage, actor


def test_an_update_passes_a_horizon_that_wrong_clocks_have_left_in_the_future():
    stage, actor = _stage_with_a_future_horizon()
    assert [one.end(one.begin(INCREMENT)).result for one in (actor, Actor(stage, 1))] == [pack(3), pack(4)]


def _lose_the_next_outcome(monkeypatch):
    """Let the replicas get the next attempt, but leave its client in doubt."""

    def send(*arguments):
        monkeypatch.setattr(update, "send", update_round.send)
        outcome, phase = yield from update_round.send(*arguments)
        phase.sent_again = phase.sent
        return update_round.Outcome(False, outcome.code, b""), phase

    monkeypatch.setattr(update, "send", send)


@pytest.mark.pure
def test_an_update_passes_such_a_horizon_although_replies_are_lost(monkeypatch):
    stage, actor = _stage_with_a_future_horizon()
    _lose_the_next_outcome(monkeypatch)
    assert actor.end(actor.begin(INCREMENT)).result == pack(3)
    assert stage.other.end(stage.other.begin(INCREMENT)).result == pack(4)


def test_such_a_horizon_lets_nothing_run_twice_and_admits_no_later_time():
    numbered = replace(INCREMENT, session=b"s" * 16, sequence=1)
    stage, actor = _stage_with_a_future_horizon(numbered)
    assert isinstance(actor.end(actor.begin(numbered)).error, OutcomeUnknown)
    horizon = stage.wall_ns + (365 - 31) * DAY
    for one, since in ((actor, horizon + MINUTE), (stage.other, horizon - MINUTE)):
        assert isinstance(one.end(one.begin(replace(numbered, is_first_try=True, since=since))).error, WrongClock)


def test_what_is_queued_when_clocks_are_corrected_passes_such_a_horizon():
    stage, holder = _holder_with_a_horizon()
    assert holder.knows(chmod(DIR + 12, 0o700))
    stage.set_clocks(-365 * 86400)
    _require_arrival(stage, holder)


def _require_arrival(stage, holder):
    stage.wait(5)
    assert (holder.flush().error, holder.client.sender.refused) == (None, 0), holder.log
    assert stage.other.mode_of(DIR + 12) == 0o700


def test_programs_are_not_invited_to_repeat_it():
    error = OutcomeUnknown("no one knows")
    assert (fuse_error("mkdir", error).errno, status_of(error)) == (errno.EIO, nfsstat3.NFS3ERR_IO)


def _sweep_chains(stage, holder):
    home = home_of_chains(holder.lease, DIR, 6)
    stage.other.end(stage.other.begin(Call(VOID, ((home, LEASE_TYPE),), NO_ARGUMENT, USER, home)))


def _killed_while_sending(stage, arrives):
    """A mount with a chain in its journal that makes the name "new"."""
    holder = stage.holder(Mode.ASYNC)
    assert holder.do(create(DIR, b"new", file(9))).ok
    stage.down = () if arrives else range(6)
    holder.is_stopped = True
    holder.client.submit_flush(holder.now())
    holder.go_on()
    stage.wait(1)
    stage.down = ()
    return holder


@pytest.mark.parametrize("arrives", [True, False])
def test_a_journal_is_sent_once_after_weeks(arrives):
    stage = DelegationHarness()
    holder = _killed_while_sending(stage, arrives)
    twin = Actor(stage, 1)
    assert twin.do(lookup(DIR, b"new")).ok == arrives
    assert twin.do(chmod(DIR, 0o777)).ok
    stage.now += 29 * 86400
    assert stage.other.do(chmod(DIR, 0o775)).ok
    _sweep_chains(stage, holder)
    again = holder.restart()
    assert again.flush().error is None
    assert (again.log, twin.do(lookup(DIR, b"new")).ok) == ([], True)


def test_after_a_month_a_chain_is_given_up_aloud():
    stage = DelegationHarness()
    holder = _killed_while_sending(stage, arrives=True)
    stage.now += 31 * 86400
    assert stage.other.do(remove(DIR, b"new", file(9))).ok
    _sweep_chains(stage, holder)
    again = holder.restart()
    again.flush()
    assert ["no longer know" in line for line in again.log] == [True]


def test_old_receipts_go_too():
    stage = DelegationHarness()

    def rows():
        view = stage.stores[1].open(ROOT, stage.history(1, ROOT).head.src)
        return len(list(view.scan(b"\0o", b"\0p"))), spent_bytes(view, stage.wall_ns) > 0

    for number in range(1, 9):
        assert stage.other.do(once(number, create(ROOT, b"%d" % number, file(number)))).ok
        if number == 6:
            stage.now += 1200
    stage.now += 700
    assert rows() == (1 + 2 * 8, True)
    assert stage.other.do(chmod(ROOT, 0o777)).ok
    assert rows() == (1 + 2 * 2, False)
    stage.now += 1500
    assert stage.other.do(chmod(ROOT, 0o775)).ok
    assert rows() == (0, False)
