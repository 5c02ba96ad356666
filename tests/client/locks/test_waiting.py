"""Waiting for a lock costs little, however many wait.  These tests count operations in simulated time."""

import errno
import random

import pytest
import trio

from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.poll_pacing import BEHIND_MAX_S
from qunfs.client.locks.ranges import EVERYTHING
from qunfs.client.locks.recall_mailbox import RELY_S
from qunfs.client.locks.recall_tracker import ASK_AGAIN_S, OFFER_S, SILENCE_S
from qunfs.objects import REGISTRY
from qunfs.objects.locks import ASK, CLIENT_CLAIMS_MAX, HEAR, LOOK, PUBLISH, REVOKE
from qunfs.protocol.model.errors import OutcomeUnknown
from tests.client.locks.lockers import PAUSE_S, TRIP_S, Crowd, Link, claims_on, counted, fails, lock
from tests.support import local_qu
from tests.support.file_layers import ALICE

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("repeatable")]


async def queue_up(sites, obj):
    """Give the first the lock, and return the requests of the others, which the replicas will serve in this order."""
    assert await sites[0].take(lock(obj))
    requests = [one.locker.request(lock(obj), ALICE, wait=True) for one in sites[1:]]
    await trio.sleep(1)
    return requests


# --- rate, fairness and cost ------------------------------------------------------------------------------------------


@pytest.fixture
def _no_turns(monkeypatch):
    """Make each lock a handover, whose cost a turn would hide."""
    monkeypatch.setattr("qunfs.client.locks.claim_keeper.TURN_S", 0.0)


@pytest.mark.usefixtures("_no_turns")
@pytest.mark.parametrize(("count", "client"), [(2, None), (3, None), (12, 9), (30, None)])
async def test_a_lock_costs_the_same_however_many_wait(site, clock, nursery, count, client):
    sites = [site(client) for _ in range(count)]
    crowd = Crowd(sites, await sites[0].create(), nursery)
    seconds = 0.1 + count / 120
    await trio.sleep(0.4 + count / 120)
    locks = await crowd.measure(seconds)
    shares = [len(waits) for waits in crowd.waits.values()]
    assert locks / seconds > 1 / (PAUSE_S + 6 * TRIP_S)
    assert max(shares) - min(shares) <= 1
    assert crowd.sent[PUBLISH] < 2.1 * locks
    assert crowd.sent[LOOK] < 5 * locks
    assert crowd.sent[HEAR] < 0.2 * locks
    assert crowd.sent[ASK] == 0


@pytest.fixture
def _hints(monkeypatch):
    """Give the links a stand-in for Watch, which tests/protocol/replica/test_row_watches.py tests with replicas."""

    async def watch(link, obj, name):
        await trio.sleep(TRIP_S)
        while REGISTRY.awaited_row(link.core.state.views((obj,))[obj], link.core.client, name):
            await link.core.state.updated.wait()

    async def update(core, call):
        answer = await real(core, call)
        updated = core.state.updated
        core.state.updated = trio.Event()
        updated.set()
        return answer

    real = local_qu.LocalQu.update
    monkeypatch.setattr(local_qu.State, "updated", trio.Event(), raising=False)
    monkeypatch.setattr(local_qu.LocalQu, "update", update)
    monkeypatch.setattr(Link, "watch", watch)
    monkeypatch.setattr(Link, "can_watch", True)


@pytest.mark.usefixtures("_hints", "_no_turns")
@pytest.mark.parametrize("count", [2, 30])
async def test_with_hints_a_lock_costs_one_query_however_long_it_is_held(site, clock, nursery, count):
    sites = [site() for _ in range(count)]
    chance = random.Random(1)
    crowd = Crowd(sites, await sites[0].create(), nursery, hold_s=lambda: chance.expovariate(100))
    await trio.sleep(1.5)
    locks = await crowd.measure(1)
    assert locks > 0.8 / (0.01 + 6 * TRIP_S)
    assert crowd.sent[PUBLISH] < 2.1 * locks
    assert crowd.sent[LOOK] < 1.1 * locks


@pytest.mark.usefixtures("_hints")
async def test_waiters_do_not_poll_while_the_holder_has_yet_to_answer_a_recall(site, clock):
    holder, *waiters = sites = [site() for _ in range(5)]
    obj = await holder.create()
    assert await holder.take(lock(obj))
    holder.link.is_up, sent = False, counted(sites)
    for one in waiters:
        one.locker.request(lock(obj), ALICE, wait=True)
    await trio.sleep(BEHIND_MAX_S / 2)
    assert sent[ASK] == 1
    assert sent[LOOK] <= 2 * len(waiters)


@pytest.mark.parametrize("is_late", [False, True])
async def test_a_waiter_refreshes_as_it_accepts_an_offer_and_again_if_that_was_withdrawn(site, clock, is_late):
    holder, slow, other = sites = [site() for _ in range(3)]
    obj = await holder.create()
    events = []
    request, others = await queue_up(sites, obj)
    update = slow.link.update

    async def accept(call):
        slow.link.update = update
        if is_late:
            await others.outcome()
            other.locker.unlock(lock(obj))
        await trio.sleep(0.5)
        events.append("accept")
        return await update(call)

    async def refresh(_):
        events.append("refresh")

    slow.link.update = accept
    slow.locks.refresh = refresh
    holder.locker.unlock(lock(obj))
    assert await request.outcome() is None
    assert events == ["refresh", "accept", *["refresh"] * is_late]


async def test_an_offer_that_an_unanswered_update_may_have_declined_is_not_trusted(site, clock):
    holder = site()
    slow = site()
    obj = await holder.create()
    events = []
    first = lock(obj, 1, 0, 10)
    second = lock(obj, 2, 20, 30)
    assert await holder.take(first)
    assert await holder.take(second)
    offered, waiting = [slow.locker.request(one, ALICE, wait=True) for one in (first, second)]
    await trio.sleep(1)
    query = slow.link.query
    update = slow.link.update

    async def give_up(*calls):
        answers = await query(*calls)
        if calls[0].method == LOOK and not offered.is_done and any(one.offered for one in await claims_on(holder, obj)):
            slow.locker.cancel(offered)
        return answers

    async def decline(call):
        slow.link.update = ask_again
        await update(call)
        raise OutcomeUnknown

    async def ask_again(call):
        slow.link.update = update
        await trio.sleep(0.1)
        events.append("unlock")
        holder.locker.unlock(first)
        await trio.sleep(0.1)
        return await update(call)

    async def refresh(_):
        events.append("refresh")

    slow.link.query = give_up
    slow.link.update = decline
    slow.locks.refresh = refresh
    holder.locker.unlock(first)
    await fails(waiting.outcome(), errno.ENOLCK)
    assert await holder.take(first)
    assert await slow.take(first, wait=True)
    assert events[-2:] == ["unlock", "refresh"]


@pytest.mark.usefixtures("_hints")
async def test_a_locker_awaits_hints_for_few_files_and_polls_the_others(site, clock):
    holder = site()
    waiter = site()
    requests = []
    for number in range(40):
        obj = await holder.create(b"%d" % number)
        requests.append((await queue_up([holder, waiter], obj))[0])
    assert sum(keeper._is_watching for keeper in waiter.locker.keepers.values()) == 32
    holder.locker.release(lambda _: True)
    assert all([await request.wait(0.5) for request in requests])
    waiter.locker.release(lambda _: True)
    await queue_up([holder, waiter], obj)
    assert waiter.locker.keepers[obj]._is_watching


@pytest.mark.usefixtures("_hints")
@pytest.mark.parametrize("alive_s", [0.0, 0.7, 1.4, 2.1, 2.8, 3.5])
async def test_a_waiter_with_hints_gets_a_dead_holders_lock_within_26_seconds(site, clock, alive_s):
    holder, _ = sites = [site(), site()]
    (request,) = await queue_up(sites, await holder.create())
    await trio.sleep(alive_s)
    holder.link.is_up = False
    assert await request.wait(25.5)


@pytest.mark.usefixtures("_hints")
async def test_waiters_that_get_hints_still_skip_a_dead_one(site, clock):
    holder, dead, _ = sites = [site() for _ in range(3)]
    obj = await holder.create()
    _, request = await queue_up(sites, obj)
    dead.link.is_up = False
    holder.locker.unlock(lock(obj))
    assert await request.wait(OFFER_S + 2 * BEHIND_MAX_S)


@pytest.mark.usefixtures("_no_turns")
@pytest.mark.parametrize(("count", "client"), [(24, 9), (100, None)])
async def test_more_lockers_than_claims_all_get_their_turns(site, clock, nursery, count, client):
    sites = [site(client) for _ in range(count)]
    crowd = Crowd(sites, await sites[0].create(), nursery)
    await trio.sleep(0.5)
    locks = await crowd.measure(seconds := 0.25)
    while not all(crowd.waits.values()):
        await trio.sleep(0.25)
        locks = sum(map(len, crowd.waits.values()))
        seconds = seconds + 0.25
        assert seconds < 4
    assert locks / seconds > 1 / (PAUSE_S + 6 * TRIP_S)
    assert crowd.sent[PUBLISH] < 2.5 * locks
    assert crowd.sent[LOOK] + crowd.sent[HEAR] < 7 * locks
    assert crowd.sent[ASK] == 0


async def test_lockers_that_return_soon_do_not_keep_their_slots(site, clock, nursery):
    sites = [site(9) for _ in range(CLIENT_CLAIMS_MAX + 2)]
    crowd = Crowd(sites, await sites[0].create(), nursery, hold_s=0.2, think_s=0.006)
    await crowd.measure(0.2 * 2.5 * len(sites))
    assert all(crowd.waits.values())


@pytest.mark.usefixtures("_no_turns")
async def test_an_unlock_and_a_request_just_after_it_share_an_update(site, clock, nursery):
    sites = [site() for _ in range(3)]
    crowd = Crowd(sites, await sites[0].create(), nursery, think_s=TRIP_S)
    await trio.sleep(0.3)
    locks = await crowd.measure(0.3)
    assert 0 < crowd.sent[PUBLISH] < 2.1 * locks


async def test_waiters_share_their_recalls_and_rarely_poll_their_mailboxes(site, clock):
    sites = [site() for _ in range(12)]
    obj = await sites[0].create()
    sent = counted(sites[1:])
    await queue_up(sites, obj)
    assert sent[ASK] == 1
    sent.clear()
    await trio.sleep(3 * ASK_AGAIN_S)
    assert sent[ASK] <= 3
    assert sent[HEAR] <= 2 * len(sites)


async def test_nobody_recalls_a_waiter_that_has_just_got_the_lock(site, clock):
    sites = [site() for _ in range(3)]
    obj = await sites[0].create()
    first, _ = await queue_up(sites, obj)
    await trio.sleep(ASK_AGAIN_S + 1)
    sent = counted(sites)
    sites[0].locker.unlock(lock(obj))
    assert await first.wait(1)
    await trio.sleep(ASK_AGAIN_S - 1)
    assert sent[ASK] == 0


# --- offers -----------------------------------------------------------------------------------------------------------


async def test_a_dead_waiter_delays_the_next_briefly_and_loses_nothing(site, clock):
    holder, dead, last = sites = [site() for _ in range(3)]
    obj = await holder.create()
    late, request = await queue_up(sites, obj)
    dead.link.is_up, sent = False, counted(sites)
    holder.locker.unlock(lock(obj))
    assert await request.wait(OFFER_S + 0.5)
    assert await request.outcome() is None
    dead.link.is_up = True
    assert not await late.wait(2)
    last.locker.unlock(lock(obj))
    assert await late.outcome() is None
    assert sent[REVOKE] == 0


async def test_a_dead_waiter_refuses_nobody(site, clock):
    holder = site()
    dead = site()
    other = site()
    obj = await holder.create()
    await queue_up([holder, dead], obj)
    dead.link.is_up = False
    holder.locker.unlock(lock(obj))
    await trio.sleep(0.1)
    with trio.fail_after(OFFER_S + 0.5):
        assert await other.locker.test(lock(obj), ALICE).outcome() is None
        assert await other.take(lock(obj))


async def test_a_waiter_that_has_got_the_lock_keeps_it_through_a_stall(site, clock):
    holder, stalled, _ = sites = [site() for _ in range(3)]
    obj = await holder.create()
    first, second = await queue_up(sites, obj)
    holder.locker.unlock(lock(obj))
    assert await first.outcome() is None
    stalled.link.is_up = False
    assert not await second.wait(RELY_S - 1)
    assert stalled.locker.admits(ALICE.uid, obj)
    assert not await second.wait(SILENCE_S - RELY_S)
    stalled.link.is_up = True
    assert not await second.wait(SILENCE_S)
    assert not stalled.locker.unlock(lock(obj))


async def test_an_offered_range_is_not_free(site, clock):
    a = site()
    b = site()
    c = site()
    obj = await a.create()
    await queue_up([a, b], obj)
    b.link.is_up = False
    a.locker.unlock(lock(obj))
    await trio.sleep(0.1)
    claim = Claim(c.core.client.to_bytes(4, "big") + bytes(20), wanted=(EVERYTHING,))
    view = await ClaimClient(c.core, c.core.client).publish(obj, claim, ALICE, is_new=True)
    assert [(bool(one.offered), one.held) for one in view.claims] == [(True, ()), (False, ())]


async def test_a_waiter_that_is_too_slow_for_offers_does_not_starve(site, clock, nursery):
    slow, *others = [site() for _ in range(3)]
    obj = await slow.create()
    update = slow.link.update

    async def slowly(call):
        await trio.sleep(3 * OFFER_S)
        return await update(call)

    slow.link.update = slowly
    Crowd(others, obj, nursery, hold_s=0.5)
    await trio.sleep(1)
    assert await slow.locker.request(lock(obj), ALICE, wait=True).wait(1.5 * SILENCE_S)


async def test_the_claim_of_a_dead_waiter_does_not_stay(site, clock):
    holder, dead, last = sites = [site() for _ in range(3)]
    obj = await holder.create()
    _, request = await queue_up(sites, obj)
    dead.link.is_up = False
    holder.locker.unlock(lock(obj))
    await request.outcome()
    last.core.state.now += int((SILENCE_S + 1) * 1e9)
    last.locker.unlock(lock(obj))
    await trio.sleep(1)
    assert await claims_on(last, obj) == ()


# --- more waiters than claims -----------------------------------------------------------------------------------------


async def test_a_blocking_request_waits_for_a_slot_and_recalls_only_the_holder(site, clock):
    sites = [site(9) for _ in range(CLIENT_CLAIMS_MAX + 4)]
    obj = await sites[0].create()
    requests = await queue_up(sites[:-1], obj)
    sent = counted(sites[1:])
    assert not await requests[-1].wait(2 * ASK_AGAIN_S)
    assert sent[ASK] <= 2
    assert sent[PUBLISH] == 0
    assert not await sites[-1].take(lock(obj))

    async def finish(one, request):
        assert await request.outcome() is None
        one.locker.unlock(lock(obj))

    sites[0].locker.unlock(lock(obj))
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            for pair in zip(sites[1:-1], requests, strict=True):
                nursery.start_soon(finish, *pair)


async def test_a_blocking_request_waits_for_the_slot_of_a_shared_holder(site, clock):
    *sites, last = [site(9) for _ in range(CLIENT_CLAIMS_MAX + 1)]
    obj = await last.create()
    for one in sites:
        assert await one.take(lock(obj, shared=True))
    await fails(last.take(lock(obj, shared=True)), errno.ENOLCK)
    request = last.locker.request(lock(obj, shared=True), ALICE, wait=True)
    assert not await request.wait(ASK_AGAIN_S + 3)
    sites[0].locker.unlock(lock(obj))
    assert await request.outcome() is None


async def test_a_long_wait_for_a_slot_is_logged_once(site, clock, monkeypatch, caplog):
    monkeypatch.setattr("qunfs.objects.locks.CLIENT_CLAIMS_MAX", 1)
    sites = [site(9), site(9)]
    await queue_up(sites, await sites[0].create())
    await trio.sleep(SILENCE_S - 2)
    assert caplog.records == []
    await trio.sleep(12)
    assert [record.levelname for record in caplog.records] == ["WARNING"]


async def test_dead_waiters_give_up_their_slots(site, clock):
    holder, last, *dead = [site()] + [site(9) for _ in range(CLIENT_CLAIMS_MAX + 1)]
    obj = await holder.create()
    await queue_up([holder, *dead], obj)
    for one in dead:
        one.link.is_up = False
    holder.locker.unlock(lock(obj))
    request = last.locker.request(lock(obj), ALICE, wait=True)
    assert not await request.wait(3 * OFFER_S)
    assert last.locker.keepers[obj].claim is not None
    assert await request.outcome() is None
