"""During its turn, a locker grants a range again without the replicas.  These tests run in simulated time."""

import pytest
import trio

from qunfs.client.locks.claim_keeper import ROUND_S, TURN_S
from qunfs.objects.locks import CLIENT_CLAIMS_MAX, PUBLISH
from tests.client.locks.lockers import TRIP_S, Crowd, counted, lock, revoke
from tests.support.file_layers import ALICE

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("repeatable")]


async def begin_turn(one, other, obj, **how):
    """Give ``one`` a lock that ``other`` has held before, so that it does not get the whole file."""
    assert await other.take(lock(obj))
    request = one.locker.request(lock(obj, **how), ALICE, wait=True)
    await trio.sleep(1)
    other.locker.unlock(lock(obj))
    assert await request.outcome() is None


def relock(one, obj, **how):
    """Unlock the file and lock it again.  Return whether that is granted without the replicas."""
    one.locker.unlock(lock(obj))
    return one.locker.request(lock(obj, **how), ALICE, wait=True).is_done


async def test_programs_pass_a_lock_around_without_the_replicas_until_the_turn_ends(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    await begin_turn(a, b, obj)
    waiter = b.locker.request(lock(obj), ALICE, wait=True)
    sent = counted([a])
    for owner in (1, 2, 3):
        await trio.sleep(TURN_S / 4)
        a.locker.unlock(lock(obj, owner))
        assert a.locker.request(lock(obj, owner + 1), ALICE).is_done
    assert sent[PUBLISH] == 0
    await trio.sleep(TURN_S / 4 + TRIP_S / 4)
    a.locker.unlock(lock(obj, 4))
    late = a.locker.request(lock(obj), ALICE, wait=True)
    assert await waiter.wait(0.2)
    assert not late.is_done


async def test_a_range_that_is_being_returned_is_not_granted_again(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    await begin_turn(a, b, obj, end=10)
    a.locker.unlock(lock(obj))

    async def settle(*_):
        await trio.sleep(TURN_S / 2)

    a.locks.settle = settle
    a.locker.request(lock(obj, 2, 20, 30), ALICE)
    await trio.sleep(TURN_S / 4)
    assert not relock(a, obj, end=10)


async def test_a_revoked_claim_has_no_turn(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    await begin_turn(a, b, obj, end=10)
    await revoke(b, obj)
    test = a.locker.test(lock(obj, 2, 20, 30), ALICE)
    await test.outcome()
    await trio.sleep(TRIP_S)
    assert a.locker.held(obj) == []
    assert not a.locker.request(lock(obj, 3, end=10), ALICE).is_done


async def test_a_shared_lock_has_no_turn(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    await begin_turn(a, b, obj, shared=True)
    assert not relock(a, obj, shared=True)


async def test_a_turn_covers_only_its_ranges(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    await begin_turn(a, b, obj, end=10)
    assert relock(a, obj, end=5)
    assert not relock(a, obj, end=11)


async def test_a_loop_that_upgrades_its_lock_starves_nobody(site, clock, nursery):
    a = site()
    b = site()
    obj = await a.create()

    async def loop():
        while True:
            await a.take(lock(obj, shared=True), wait=True)
            await trio.sleep(2 * TURN_S)
            await a.take(lock(obj), wait=True)
            a.locker.unlock(lock(obj))

    await begin_turn(a, b, obj)
    nursery.start_soon(loop)
    assert await b.locker.request(lock(obj), ALICE, wait=True).wait(0.5)


@pytest.mark.parametrize("is_held", [False, True])
async def test_calls_that_do_not_wait_see_the_locks_and_not_the_turn(site, clock, is_held):
    a = site()
    b = site()
    c = site()
    obj = await a.create()
    await begin_turn(a, b, obj)
    assert relock(a, obj, owner=1, end=10)
    if not is_held:
        a.locker.unlock(lock(obj))
    inside = b.locker.test(lock(obj, end=10), ALICE)
    outside = c.locker.request(lock(obj, start=10), ALICE)
    assert await outside.outcome() is None
    assert (await inside.outcome() is not None) == is_held
    assert await b.take(lock(obj, end=10)) != is_held


async def test_the_next_holder_sees_what_the_last_lock_of_a_turn_has_written(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    _ = await b.open(obj)
    await begin_turn(a, b, obj)
    assert relock(a, obj)
    await a.layer.write(handle, 0, b"new")
    a.locker.unlock(lock(obj))
    assert await b.take(lock(obj), wait=True)
    assert await b.contents(obj) == b"new"


@pytest.mark.parametrize("count", [24, 48])
async def test_turns_add_little_to_a_wait_however_many_wait(site, clock, nursery, count):
    sites = [site() for _ in range(count)]
    crowd = Crowd(sites, await sites[0].create(), nursery)
    await trio.sleep(1)
    locks = await crowd.measure(0.6)
    assert all(crowd.waits.values())
    assert max(map(max, crowd.waits.values())) < ROUND_S + count * 7 * TRIP_S
    assert crowd.sent[PUBLISH] < 0.5 * locks


async def test_lockers_without_a_slot_get_turns_too(site, clock, nursery):
    sites = [site(9) for _ in range(CLIENT_CLAIMS_MAX + 2)]
    crowd = Crowd(sites, await sites[0].create(), nursery)
    with trio.fail_after(4):
        while not all(crowd.waits.values()):  # noqa: ASYNC110
            await trio.sleep(0.1)
