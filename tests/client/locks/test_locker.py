"""The rules of docs/internals/locks.md, one by one."""

import errno
import random

import pytest
import trio

from qunfs.client.locks.claim_keeper import IDLE_S, TURN_S
from qunfs.client.locks.claims import ClaimClient
from qunfs.client.locks.errors import LocksUnavailable
from qunfs.client.locks.ranges import LockKind
from qunfs.client.locks.recall_mailbox import RELY_S
from qunfs.client.locks.recall_tracker import ASK_AGAIN_S, SILENCE_S
from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.locks import CLIENT_CLAIMS_MAX, HELD_MAX, RINGS_MAX
from qunfs.protocol.model.errors import OperationRefused, OutcomeUnknown
from tests.client.locks.lockers import claims_on, fails, lock, revoke
from tests.support.file_layers import ALICE, BOB, SUPERUSER

pytestmark = pytest.mark.full


# --- excluding --------------------------------------------------------------------------------------------------------


@pytest.mark.quick
async def test_ranges_and_kinds_exclude_as_on_one_machine(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj, 7, 0, 10))
    assert await a.take(lock(obj, 7, 10, 20, shared=True))
    assert not await b.take(lock(obj, 1, 9, 10, shared=True))
    assert not await b.take(lock(obj, 1, 19, 30))
    assert await b.take(lock(obj, 1, 10, 30, shared=True))
    assert await b.take(lock(obj, 2, kind=LockKind.FLOCK))
    assert not await a.take(lock(obj, 3, 40, 50, kind=LockKind.BOTH))
    obstacle = await b.locker.test(lock(obj, 1, 0, 5), ALICE).outcome()
    assert (*obstacle[1:5], obstacle.pid) == (None, 0, 10, True, 7)
    assert await b.locker.test(lock(obj, 1, 30, 40), ALICE).outcome() is None


async def test_a_claim_without_a_lock_refuses_nobody(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    for one in (a, b, a, b, b, a):
        assert await one.take(lock(obj))
        one.locker.unlock(lock(obj))


@pytest.mark.quick
async def test_a_locker_that_is_alone_makes_no_operation_for_a_lock(site, clock):
    a = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    await trio.sleep(1)
    before = a.core.methods.copy()
    for number in range(200):
        assert a.locker.request(lock(obj, 1, number, number + 5), ALICE).is_done
        assert a.locker.test(lock(obj, 2), ALICE).is_done
        await a.locks.unlock(lock(obj))
        await trio.sleep(0.5)
    assert set(a.core.methods - before) == {"lock.hear"}


async def test_it_is_alone_again_when_the_other_has_left(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj, 1, 0, 1))
    assert not await b.take(lock(obj))
    await trio.sleep(5)
    assert await a.take(lock(obj, 1, 1, 2))
    assert a.locker.request(lock(obj, 1, 2, 3), ALICE).is_done


async def test_nothing_stays_of_lockers_that_are_idle_or_have_ended(site, clock):
    a = site()
    b = site()
    one = await a.create()
    other = await a.create(b"g")
    assert await a.take(lock(one))
    assert await b.take(lock(other))
    a.locker.unlock(lock(one))
    await b.locker.close()
    await trio.sleep(2 * IDLE_S)
    assert await claims_on(a, one) == await claims_on(a, other) == ()
    trips = a.core.trips
    await trio.sleep(10)
    assert (a.locker.keepers, a.core.trips) == ({}, trips)


async def test_a_waiter_does_not_starve_behind_a_loop(site, clock, nursery):
    a = site()
    b = site()
    obj = await a.create()

    async def loop(owner):
        while True:
            await a.take(lock(obj, owner), wait=True)
            await trio.sleep(0.01)
            a.locker.unlock(lock(obj, owner))

    nursery.start_soon(loop, 1)
    nursery.start_soon(loop, 2)
    await trio.sleep(1)
    with trio.fail_after(1):
        assert await b.take(lock(obj), wait=True)


async def test_a_waiter_keeps_nobody_from_what_is_free(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj, 1, 0, 1))
    waiter = b.locker.request(lock(obj, 1, 0, 3), ALICE, wait=True)
    assert not await waiter.wait(1)
    assert await a.take(lock(obj, 1, 1, 2))
    assert await b.take(lock(obj, 2, 2, 3))
    b.locker.cancel(waiter)
    a.locker.unlock(lock(obj))
    assert await a.take(lock(obj, 1, 0, 2))


async def test_owners_that_would_wait_for_each_other(site, clock):
    a = site()
    one = await a.create()
    other = await a.create(b"g")
    assert await a.take(lock(one, 1))
    assert await a.take(lock(other, 2))
    a.locker.request(lock(other, 1), ALICE, wait=True)
    await fails(a.take(lock(one, 2), wait=True), errno.EDEADLK)


async def test_an_offer_changes_nothing_until_it_is_accepted(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj, shared=True))
    offer = a.locker.request(lock(obj), ALICE, wait=True, offer=True)
    await offer.outcome()
    assert not await b.take(lock(obj, shared=True))
    a.locker.cancel(offer)
    assert not a.locker.accept(offer)
    assert not await b.take(lock(obj))
    assert await b.take(lock(obj, shared=True))


@pytest.mark.parametrize("seed", range(3))
async def test_random_lockers_never_overlap(site, clock, seed):
    sites = [site() for _ in range(3)]
    chance = random.Random(seed)
    inside = []
    granted = []
    obj = await sites[0].create()

    async def work(one, owner):
        for _ in range(15):
            start = chance.randrange(4)
            wanted = lock(obj, owner, start, start + chance.randint(1, 3), shared=chance.random() < 0.4)
            if await one.take(wanted, wait=chance.random() < 0.6):
                assert not any(map(wanted.excludes, inside))
                inside.append(wanted)
                granted.append(wanted)
                await trio.sleep(chance.expovariate(30))
                inside.remove(wanted)
                one.locker.unlock(wanted)
            await trio.sleep(chance.choice([0, 0.01, 0.01, 3]))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for owner in range(6):
                nursery.start_soon(work, sites[owner % 3], owner)
    assert len(granted) > 50


# --- fresh and committed ----------------------------------------------------------------------------------------------


async def test_the_next_holder_sees_what_was_written(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    beside = await a.create(b"g")
    mine = await a.open(obj)
    theirs = await b.open(obj)
    other = await a.open(beside)
    assert await a.take(lock(obj))
    await a.layer.write(mine, 0, b"locked")
    await a.layer.write(other, 0, b"beside")
    a.locker.unlock(lock(obj))
    assert await b.take(lock(obj))
    assert await b.layer.read(theirs, 0, 100) == b"locked"
    assert await b.contents(beside) == b"beside"


async def test_unlocking_commits(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    assert await a.take(lock(obj))
    await a.layer.write(handle, 0, b"new")
    await a.locks.unlock(lock(obj))
    assert await b.contents(obj) == b"new"


async def test_what_cannot_be_committed_does_not_land_later(site, clock, blocks):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    assert await a.take(lock(obj))
    await a.layer.write(handle, 0, b"old")
    blocks.is_full = True
    await fails(a.locks.unlock(lock(obj)), errno.ENOSPC)
    assert await b.take(lock(obj))
    blocks.is_full = False
    with pytest.raises(StatusError):
        await a.layer.fsync(handle)
    assert await b.contents(obj) == b""


async def test_unlocking_tells_of_writes_that_were_dropped(site, clock):
    a = site()
    obj = await a.create()
    handle = await a.open(obj)
    assert await a.take(lock(obj))
    await a.layer.write(handle, 0, b"dropped")
    await a.locks.discard(obj, ())
    with pytest.raises(StatusError):
        await a.locks.unlock(lock(obj))
    assert a.locker.held() == []


async def test_a_slow_commit_costs_no_lock_and_refuses_nobody(site, clock, blocks):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    put = blocks.put

    async def slowly(some):
        await trio.sleep(2 * SILENCE_S)
        await put(some)

    assert await a.take(lock(obj))
    await a.layer.write(handle, 0, b"slow")
    blocks.put = slowly
    a.locker.unlock(lock(obj))
    assert await b.take(lock(obj))
    assert await b.contents(obj) == b"slow"


# --- dead holders and fencing -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("wait", [False, True])
async def test_a_silent_holder_loses_after_the_stated_time_and_has_stopped_before(site, clock, wait):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    a.link.is_up = False
    request = b.locker.request(lock(obj), ALICE, wait=wait)
    assert not await request.wait(RELY_S + 0.1)
    assert not a.locker.admits(ALICE.uid, ROOT)
    assert a.locker.admits(BOB.uid, ROOT)
    assert not await request.wait(SILENCE_S - RELY_S - 0.2)
    assert await request.wait(ASK_AGAIN_S)
    assert await request.outcome() is None


async def test_a_holder_that_is_cut_off_grants_nothing(site, clock):
    a = site()
    obj = await a.create()
    assert await a.take(lock(obj, 1, 0, 1))
    a.link.is_up = False
    await trio.sleep(RELY_S + 0.1)
    request = a.locker.request(lock(obj, 2, 1, 2), ALICE)
    assert not await request.wait(60)
    a.link.is_up = True
    assert await request.outcome() is None


async def test_locks_outlast_an_outage_of_all(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    a.link.is_up = False
    waiter = b.locker.request(lock(obj), ALICE, wait=True)
    await trio.sleep(1)
    b.link.is_up = False
    await trio.sleep(10 * SILENCE_S)
    b.link.is_up = True
    await trio.sleep(3)
    a.link.is_up = True
    assert not await waiter.wait(2 * SILENCE_S)
    assert a.locker.admits(ALICE.uid, obj)


async def test_a_holder_that_has_lost_changes_nothing_until_it_unlocks(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    beside = await a.create(b"g")
    heard = []
    mine = await a.open(obj)
    other = await a.open(beside)
    theirs = await b.open(obj)
    a.locker.on_lost.append(heard.extend)
    assert await a.take(lock(obj))
    await a.layer.write(mine, 0, b"stale")
    await a.layer.write(other, 0, b"stale")
    a.link.is_up = False
    assert await b.take(lock(obj))
    await b.layer.write(theirs, 0, b"new")
    await b.locks.unlock(lock(obj))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fails, a.service.setattr(ALICE, beside, sattr3(mode=0o600)))
        await trio.sleep(1)
        a.link.is_up = True
    await fails(a.layer.write(mine, 0, b"x"))
    await fails(a.layer.read(mine, 0, 1))
    await fails(a.take(lock(obj)))
    assert (await a.service.setattr(SUPERUSER, ROOT, sattr3(mode=0o777))).status is nfsstat3.NFS3_OK
    await fails(a.locks.unlock(lock(obj)))
    for handle in (mine, other):
        with pytest.raises(StatusError):
            await a.layer.fsync(handle)
    await trio.sleep(30)
    assert (await b.contents(obj), await b.contents(beside), len(heard)) == (b"new", b"", 1)
    assert (await b.service.getattr(ALICE, beside)).obj_attributes.mode == 0o666
    assert await a.take(lock(obj))
    await a.layer.write(mine, 3, b"er")
    await a.locks.unlock(lock(obj))
    assert await b.contents(obj) == b"newer"


@pytest.mark.parametrize("truncates", [False, True])
async def test_replicas_refuse_the_commit_of_a_revoked_claim(site, clock, truncates):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    assert await a.take(lock(obj))
    await a.layer.write(handle, 0, b"first")
    await a.layer.fsync(handle)
    await a.layer.write(handle, 0, b"stale")
    a.core.before_update.append(lambda: revoke(b, obj))
    await fails(a.layer.truncate(handle.file, sattr3(size=0), ALICE) if truncates else a.layer.fsync(handle))
    await trio.sleep(30)
    assert await b.contents(obj) == b"first"


async def test_a_change_under_way_at_the_loss_is_not_acknowledged(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    beside = await a.create(b"g")
    assert await a.take(lock(obj))
    await trio.sleep(2 * TURN_S)  # At the end of its turn the locker looks again, and would not need the mailbox.

    async def stall():
        await revoke(b, obj)
        await trio.sleep(1)

    a.core.before_update.append(stall)
    await fails(a.service.setattr(ALICE, beside, sattr3(mode=0o600)))


async def test_notices_that_the_mailbox_has_forgotten_are_answered(site, clock):
    a = site()
    b = site()
    files = [await a.create(b"%d" % number) for number in range(RINGS_MAX + 2)]
    for obj in files:
        assert await a.take(lock(obj))
    a.link.is_up = False
    await trio.sleep(1)
    tests = [b.locker.test(lock(obj), ALICE) for obj in files]
    await trio.sleep(0.1)
    a.link.is_up = True
    assert None not in [await test.outcome() for test in tests]


async def test_a_clone_gets_no_lock_that_its_original_holds(site, clock):
    original = site(9)
    clone = site(9)
    obj = await original.create()
    assert await original.take(lock(obj))
    assert not await clone.take(lock(obj))
    original.link.is_up = False
    began = trio.current_time()
    assert await clone.take(lock(obj))
    assert trio.current_time() >= began + SILENCE_S


async def test_a_claim_whose_creation_got_no_reply_is_dropped_at_once(site, clock, monkeypatch):
    a = site()
    obj = await a.create()
    update = a.link.update

    async def unanswered(call):
        await update(call)
        raise OutcomeUnknown

    with monkeypatch.context() as patch:
        patch.setattr(a.link, "update", unanswered)
        with pytest.raises(LocksUnavailable):
            await a.take(lock(obj))
    with trio.fail_after(SILENCE_S / 2):
        assert await a.take(lock(obj))


# --- rights and bounds ------------------------------------------------------------------------------------------------


async def test_who_may_not_open_a_file_cannot_hold_it_up(site, clock):
    a = site()
    b = site()
    obj = await a.create(mode=0o600)
    assert await a.take(lock(obj))
    (claim,) = await claims_on(a, obj)

    class AsBob(QueryUpdate):
        async def update(self, call):
            if call.credentials != BOB:
                raise OperationRefused
            return await b.core.update(call)

    claims = ClaimClient(AsBob(), b.core.client)
    own = claim._replace(name=b.core.client.to_bytes(4, "big") + bytes(20), held=(), wanted=claim.held)
    views = [await claims.ask(obj, claim, BOB), await claims.revoke(obj, claim, BOB)]
    views.append(await claims.publish(obj, own, BOB, is_new=True))
    assert {view.status for view in views} == {nfsstat3.NFS3ERR_ACCES}
    assert await claims_on(a, obj) == (claim,)


async def test_a_claim_is_its_clients_alone(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    (claim,) = await claims_on(a, obj)
    with pytest.raises(ValueError, match="not a name of the caller's"):
        await ClaimClient(b.core, b.core.client).publish(obj, claim._replace(held=()), ALICE)


async def test_a_client_that_may_not_write_gets_no_locks(site, clock):
    a = site()
    obj = await a.create()
    a.link.refusal = OperationRefused("read-only")
    await fails(a.take(lock(obj, shared=True)), errno.ENOLCK)


async def test_claims_are_bounded_and_dead_ones_free_a_slot(site, clock):
    *sites, last = [site(9) for _ in range(CLIENT_CLAIMS_MAX + 1)]
    obj = await last.create()
    for one in sites:
        assert await one.take(lock(obj, shared=True))
    await fails(last.take(lock(obj, shared=True)), errno.ENOLCK)
    sites[3].link.is_up = False
    assert await last.take(lock(obj, shared=True))


async def test_ranges_are_bounded_only_in_company(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    own = await a.create(b"g")
    assert await b.take(lock(obj, kind=LockKind.FLOCK))
    for at in range(0, 2 * HELD_MAX, 2):
        assert await a.take(lock(obj, 1, at, at + 1))
        assert await a.take(lock(own, 1, at, at + 1))
    await fails(a.take(lock(obj, 1, 1000, 1001)), errno.ENOLCK)
    assert await a.take(lock(own, 1, 1000, 1001))
    assert not await b.take(lock(own, 1, 1000, 1001))
