"""The rules of qunfs/protocol/client/holder_timeout.py."""

from dataclasses import replace

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.lease_exemptions import WAIT_SHARE
from qunfs.protocol.model.lease import HEARTBEAT, OPEN, LeaseRow, new_lease, pass_for_all, unpack_lease_row
from tests.client.delegation.steps import row_of
from tests.support.delegation_calls import DIR, FILE, NEW, chmod, create, lookup, on_lease, stat, take, touch
from tests.support.delegation_harness import USERS, Actor

READ = lookup(DIR, b"lock")
WRITE = create(DIR, b"lock", NEW + 6)
either = pytest.mark.parametrize("call", [READ, WRITE], ids=["reader", "writer"])


@pytest.fixture
def holder(stage):
    return stage.holder(Mode.ASYNC)


@pytest.fixture
def waiter(stage):
    waiter = Actor(stage, 3)
    waiter.client.report_overtaking_to(lambda holder, why: waiter.log.append(f"{holder} {why}"))
    return waiter


def delay_queue(holder, seconds):
    """Hold back the first queued update, as slow block servers do."""
    entry = holder.client.backlog.entries[0]
    entry.is_held = True

    def release():
        entry.is_held = False
        holder.now()
        holder.go_on()

    holder.harness.clock.after(seconds, release)


def cut_off(actor, seconds):
    stage = actor.harness
    end = actor.harness.now + seconds
    actor.send = lambda server, payload: stage.carry_in(max(end - stage.now, 0.0005), server, actor.origin, payload)


def queue_lock_file(holder, seconds):
    assert holder.knows(create(DIR, b"lock"))
    delay_queue(holder, seconds)


def run(waiter, call):
    """Return the reply to a call, and how long it took."""
    began = waiter.harness.now
    ticket = waiter.begin(call)
    waiter.harness.until(lambda: ticket in waiter.completions, 100)
    return waiter.reply(ticket), waiter.harness.now - began


def saw_lock_file(call, reply):
    return reply.status is (nfsstat3.NFS3_OK if call is READ else nfsstat3.NFS3ERR_EXIST)


def heartbeat(lease):
    return on_lease(HEARTBEAT, lease)


def hoard(cheat, number):
    """Take the root under a new lease that is never flushed, and send heartbeats until the next one."""
    lease = cheat.hoarded = new_lease(1, number.to_bytes(3), 2)
    cheat.client._context.exemptions.add_returned(pass_for_all(lease))
    cheat.end(cheat.begin(on_lease(OPEN, lease)))
    assert cheat.do(take(ROOT, lease)).ok

    def beat():
        if cheat.hoarded == lease:
            cheat.begin(heartbeat(lease))
            cheat.harness.clock.after(1.0, beat)

    beat()


@pytest.mark.full
@either
@pytest.mark.parametrize("seconds", [4, 58])
def test_a_slow_holder_is_waited_for(stage, holder, waiter, call, seconds):
    queue_lock_file(holder, seconds)
    reply, waited = run(waiter, call)
    assert saw_lock_file(call, reply)
    assert waited < seconds + 0.3
    assert waiter.log == holder.log == []


@pytest.mark.full
@either
@pytest.mark.parametrize(("holder_s", "waiter_s"), [(0.3, 0.0005), (0.0005, 0.3), (0.3, 0.3), (0.0005, 1.5)])
def test_distance_does_not_make_a_holder_look_dead(stage, holder, waiter, call, holder_s, waiter_s):
    queue_lock_file(holder, 20)
    holder.request_s = holder.reply_s = holder_s
    waiter.request_s = waiter.reply_s = waiter_s
    assert saw_lock_file(call, run(waiter, call)[0])
    assert waiter.log == holder.log == []


@either
@pytest.mark.parametrize("uses_queue", [False, True])
def test_polls_do_not_contend_with_a_heartbeat_that_is_half_delivered(stage, holder, waiter, call, uses_queue):
    if not uses_queue:
        holder.client.stay_out_of_queue()
        waiter.client.stay_out_of_queue()
    queue_lock_file(holder, 8)
    holder.reply_s = 0.15
    holder.send = lambda server, payload: stage.carry_in(0.15 + 0.02 * server, server, holder.origin, payload)
    before = waiter.counters["updates"]
    assert saw_lock_file(call, run(waiter, call)[0])
    assert waiter.counters["updates"] - before <= 2  # The call itself, and one recall or request to flush.


def test_many_waiters_do_not_crowd_out_heartbeats(stage, holder):
    queue_lock_file(holder, 10)
    holder.request_s = holder.reply_s = 0.1
    waiting = []
    for call, one_way_s in [(WRITE, 0.0005), (READ, 0.0005), (WRITE, 0.05), (READ, 0.4), (WRITE, 0.4), (WRITE, 1.0)]:
        waiter = Actor(stage, 2 + len(waiting) % 2)
        waiter.request_s = waiter.reply_s = one_way_s
        waiting.append((call, waiter, waiter.begin(call)))
    assert all(saw_lock_file(call, waiter.reply(ticket)) for call, waiter, ticket in waiting)


@pytest.mark.full
@either
@pytest.mark.parametrize(("before_s", "pause_s"), [(1.1, 4.0), (3.1, 100.0)])
def test_a_pause_of_all_replicas_is_not_the_holders_silence(stage, holder, waiter, call, before_s, pause_s):
    queue_lock_file(holder, pause_s + 6)
    ticket = waiter.begin(call)
    stage.wait(before_s)
    cut_off(waiter, pause_s)
    cut_off(holder, pause_s + 0.2)
    stage.wait(pause_s)
    assert saw_lock_file(call, waiter.reply(ticket))


@either
def test_a_holder_that_dies_is_overtaken_and_both_say_so(stage, holder, waiter, call):
    stage.rights[3] = replace(USERS, read_write=call is WRITE)
    queue_lock_file(holder, 1000)
    stage.clock.after(5, lambda: setattr(holder, "is_stopped", True))
    reply, waited = run(waiter, call)
    assert not saw_lock_file(call, reply)
    assert 6.6 < waited < 7.4
    assert waiter.seconds_for(stat(FILE)) < 0.01
    assert (waiter.log, waiter.counters["holders overtaken"]) == (["1 does not respond"], 1)
    successor = holder.restart()
    successor.flush()
    successor.get_busy()
    stage.wait(3)
    assert successor.counters["leases overtaken"] == 1
    assert not successor.counters["holders overtaken"]


@pytest.mark.full
@either
def test_the_wait_ends_after_a_minute(stage, holder, waiter, call):
    queue_lock_file(holder, 65)
    assert 62 < run(waiter, call)[1] < 62.6
    stage.wait(5)
    assert waiter.log == ["1 has kept this client waiting for too long"]
    assert holder.counters["leases overtaken"] == 1


@pytest.mark.full
def test_new_leases_do_not_renew_the_budget(stage, waiter):
    cheat = Actor(stage, 1)
    waits = []
    for number, call in enumerate([stat(ROOT), chmod(ROOT, 0o777), stat(ROOT)]):
        hoard(cheat, number)
        waits.append(run(waiter, call)[1])
    assert 62 < waits[0] < 62.6
    assert max(waits[1:]) < 2.8


@pytest.mark.full
def test_cancelled_waits_use_up_the_budget_too(stage, waiter):
    hoard(Actor(stage, 1), 0)
    for _ in range(3):
        ticket = waiter.begin(stat(ROOT))
        stage.wait(20)
        waiter.cancel(ticket)
    assert run(waiter, stat(ROOT))[1] < 11


@pytest.mark.full
def test_a_holder_that_is_always_slow_never_uses_up_the_budget(stage, holder, waiter):
    slow_flushes = 0
    mtime = 0
    while slow_flushes < 2:
        mtime += 1
        ticket = holder.begin(touch(FILE, mtime))
        if ticket in holder.completions:
            slow_flushes += 1
            delay_queue(holder, 35)
            assert run(waiter, stat(FILE))[0].attributes(FILE).mtime == mtime
        stage.wait(1)
        assert mtime < 500, "the holder never queues again"


def test_an_undisturbed_holder_sends_no_heartbeats(stage, holder):
    queue_lock_file(holder, 5)
    stage.wait(6)
    assert row_of(stage, holder.lease).heartbeats == 0
    assert holder.knows(chmod(FILE, 0o600))


@pytest.mark.full
@either
@pytest.mark.parametrize("before_s", [0.3, 3.0])
def test_a_pause_of_all_replicas_is_charged_to_no_budget(stage, holder, waiter, call, before_s):
    queue_lock_file(holder, before_s + 8.2)
    ticket = waiter.begin(call)
    stage.wait(before_s)
    cut_off(waiter, 8)
    cut_off(holder, 8)
    stage.wait(8)
    assert saw_lock_file(call, waiter.reply(ticket))
    passes = waiter.client._context.exemptions
    for budget in (passes.for_flushes, passes.for_heartbeats):
        assert all(budget._full_s - left_s < before_s + 1 for left_s, _ in budget._left_at.values())
    assert holder.client.lifecycle._backoff_until < holder.now() + (before_s + 1) / WAIT_SHARE


def test_an_outage_in_which_nobody_waits_does_not_end_write_back(stage, holder):
    queue_lock_file(holder, 22)
    cut_off(holder, 20)
    stage.wait(23)
    assert holder.knows(chmod(FILE, 0o600))


def test_only_the_holder_sends_heartbeats(stage, holder, waiter):
    for shown in (holder.lease, new_lease(3, b"tag", 2)):
        assert waiter.end(waiter.begin(replace(heartbeat(holder.lease), lease=shown))).error is not None
    assert row_of(stage, holder.lease).heartbeats == 0


@pytest.mark.parametrize(
    ("stored", "row"),
    [("920201", LeaseRow(2, 1, 0)), ("93020104", LeaseRow(2, 1, 4)), ("9502020407c3", LeaseRow(2, 2, 4, 7, True))],
)
def test_stored_rows_keep_their_meaning(stored, row):
    assert (unpack_lease_row(bytes.fromhex(stored)), row.pack().hex()) == (row, stored)
