"""An NFS server takes over its previous run's claims, whether that run is dead, cut off or alive."""

import pytest
import trio

from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.ranges import EVERYTHING
from qunfs.client.locks.recall_tracker import SILENCE_S
from qunfs.objects.codes import nfsstat3
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES
from qunfs.objects.locks import CLIENT_CLAIMS_MAX
from qunfs.protocol.model.protocol_numbers import COPIED_CLAIMS, OLDEST, PROTOCOL, version_in
from tests.client.locks.lockers import claims_on, fails, lock, revoke
from tests.support import local_qu
from tests.support.file_layers import ALICE, BOB


@pytest.fixture(params=[OLDEST, PROTOCOL])
def protocol(request, monkeypatch):
    monkeypatch.setattr(local_qu, "version_in", lambda _, *version: version_in(request.param, *version))
    return request.param


async def cut_off_holder(site):
    old = site(9)
    obj = await old.create()
    assert await old.take(lock(obj))
    old.link.is_up = False
    return old, obj


async def successor(site, obj):
    new = site(9)
    new.locker.begin_grace(ALICE)
    assert await new.take(lock(obj), reclaim=True)
    return new


@pytest.mark.parametrize("is_recalled", [False, True])
async def test_a_clone_in_its_grace_leaves_a_living_holders_claim_alone(site, clock, protocol, is_recalled):
    original = site(9)
    clone = site(9)
    other = site()
    obj = await original.create()
    assert await original.take(lock(obj))
    if is_recalled:  # The clone sees this recall first, and answers it.
        original.link.is_up = False
        other.locker.test(lock(obj), ALICE)
    clone.locker.begin_grace(ALICE)
    clone.locker.request(lock(obj), ALICE, reclaim=True)
    await trio.sleep(3)
    clone.locker.end_grace()
    await trio.sleep(3)
    original.link.is_up = True
    await trio.sleep(2 * SILENCE_S)
    assert (len(original.locker.held()), clone.locker.held()) == (1, [])
    assert not await other.take(lock(obj))


async def test_a_holder_that_was_cut_off_leaves_its_claim_to_its_successor(site, clock, protocol):
    old = site(9)
    new = site(9)
    obj = await old.create()
    assert await old.take(lock(obj))
    old.link.is_up = False
    new.locker.begin_grace(ALICE)
    with trio.fail_after(1):
        assert await new.take(lock(obj), reclaim=True)
    new.locker.end_grace()
    new.locker.unlock(lock(obj))
    assert await new.take(lock(obj, 2))
    with pytest.raises(trio.TooSlowError), trio.fail_after(0.1):
        await old.locker.admit(ALICE.uid, obj)
    old.link.is_up = True
    await trio.sleep(SILENCE_S)
    assert (old.locker.held(), len(new.locker.held())) == ([], 1)
    assert not await site().take(lock(obj))


async def test_changes_under_a_reclaimed_lock_wait_while_the_last_run_may_keep_it(site, clock, protocol):
    _, obj = await cut_off_holder(site)
    new = await successor(site, obj)
    new.locker.end_grace()
    await trio.sleep(SILENCE_S / 2)
    assert (new.locker.admits(ALICE.uid, obj), new.locker.admits(BOB.uid, obj)) == (False, True)
    with trio.fail_after(SILENCE_S):
        await new.locker.admit(ALICE.uid, obj)


async def test_a_successor_does_not_wait_for_a_commit_that_waits_for_it(site, clock, protocol, monkeypatch):
    _, obj = await cut_off_holder(site)
    new = await successor(site, obj)
    monkeypatch.setattr(new.locker._shared.cached, "settle", lambda *_: new.locker.admit(ALICE.uid, obj))
    new.locker.end_grace()
    new.locker.unlock(lock(obj, 1, 0, 1))
    with trio.fail_after(2 * SILENCE_S):
        await new.locker.admit(ALICE.uid, obj)


async def test_of_two_successors_only_one_keeps_the_claim(site, clock, protocol):
    old, *successors = (site(9) for _ in range(3))
    obj = await old.create()
    assert await old.take(lock(obj))
    old.link.is_up = False
    for one in successors:
        one.locker.begin_grace(ALICE)
        one.locker.request(lock(obj), ALICE, reclaim=True)
    await trio.sleep(2 * SILENCE_S)
    assert sorted(len(one.locker.held()) for one in successors) == [0, 1]


async def test_on_a_full_file_only_protocol_18_lets_a_successor_share_a_claim(site, clock, protocol):
    old, obj = await cut_off_holder(site)
    for number in range(1, CLIENT_CLAIMS_MAX):
        name = (9).to_bytes(CLIENT_BYTES) + bytes([number]) * (NAME_BYTES - CLIENT_BYTES)
        await ClaimClient(old.core, 9).publish(obj, Claim(name, wanted=(EVERYTHING,)), ALICE, True)
    if protocol < COPIED_CLAIMS:
        await successor(site, obj)
    else:
        await fails(successor(site, obj))


async def test_in_its_grace_it_keeps_them_for_reclaiming(site, clock, protocol):
    old = site(9)
    new = site(9)
    other = site()
    obj = await old.create()
    assert await old.take(lock(obj, 1, 0, 2))
    assert not await other.take(lock(obj))
    old.link.is_up = False
    new.locker.begin_grace(ALICE)
    assert not await other.take(lock(obj, 1, 1, 2))
    assert await new.take(lock(obj, 1, 0, 1), reclaim=True)
    await fails(new.take(lock(obj, 1, 5, 6), reclaim=True))
    new.locker.end_grace()
    assert await other.take(lock(obj, 1, 1, 2))
    assert not await other.take(lock(obj, 1, 0, 1))


@pytest.mark.parametrize("late_s", [5, 50])
async def test_a_late_unlock_of_the_last_run_frees_no_reclaimed_lock(site, clock, late_s):
    old = site(9)
    other = site()
    obj = await old.create()
    assert await old.take(lock(obj))
    assert not await other.take(lock(obj))
    await trio.sleep(1)
    old.link.is_up = False
    old.locker.unlock(lock(obj))
    await trio.sleep(1)
    new = await successor(site, obj)
    await trio.sleep(late_s)
    new.locker.end_grace()
    old.link.is_up = True
    await trio.sleep(2)
    assert not await other.take(lock(obj))
    assert len(new.locker.held()) == 1


async def test_a_late_answer_of_the_last_run_keeps_no_lock(site, clock):
    old = site(9)
    obj = await old.create()
    assert await old.take(lock(obj))
    update = old.link.update

    async def cut_off(call):
        old.link.update = update
        old.link.is_up = False
        return await update(call)

    old.link.update = cut_off
    new = await successor(site, obj)
    await trio.sleep(SILENCE_S + 5)
    new.locker.end_grace()
    old.link.is_up = True
    await trio.sleep(5)
    assert (old.locker.held(), len(new.locker.held())) == ([], 1)


async def test_a_successor_that_stalls_keeps_its_reclaims_from_a_waiter(site, clock):
    _, obj = await cut_off_holder(site)
    new = await successor(site, obj)
    waiting = site().locker.request(lock(obj), ALICE, wait=True)
    await trio.sleep(10)
    new.link.is_up = False
    await trio.sleep(SILENCE_S - 5)
    new.link.is_up = True
    await trio.sleep(10)
    assert (len(new.locker.held()), waiting.is_done) == (1, False)


async def test_locks_are_reclaimed_after_two_restarts_in_a_row(site, clock):
    _, obj = await cut_off_holder(site)
    new = await successor(site, obj)
    site().locker.request(lock(obj), ALICE, wait=True)
    await trio.sleep(15)
    await new.locker.close(keep=True)
    await trio.sleep(10)
    await successor(site, obj)


async def test_a_successor_grants_only_reclaims_while_the_last_run_may_grant(site, clock):
    _, obj = await cut_off_holder(site)
    new = await successor(site, obj)
    request = new.locker.request(lock(obj, 1, 0, 10), ALICE)
    await trio.sleep(SILENCE_S - 1)
    assert not request.is_done
    assert await request.outcome() is None
    assert len(await claims_on(new, obj)) == 1


async def test_a_lock_that_is_revoked_while_it_is_being_copied_is_not_reclaimed(site, clock):
    old, obj = await cut_off_holder(site)
    new = site(9)
    update = new.link.update

    async def after_revocation(call):
        new.link.update = update
        await revoke(old, obj)
        return await update(call)

    new.link.update = after_revocation
    new.locker.begin_grace(ALICE)
    await fails(new.take(lock(obj), reclaim=True))


async def test_a_clone_gives_way_again_if_it_copies_a_dead_clones_claim(site, clock):
    original, obj = await cut_off_holder(site)
    clone = await successor(site, obj)
    dead = await successor(site, obj)
    dead.link.is_up = False
    original.link.is_up = True
    await trio.sleep(3)
    assert clone.locker.unlock(lock(obj))
    clone.locker.request(lock(obj), ALICE, reclaim=True)
    await trio.sleep(2 * SILENCE_S)
    assert (len(original.locker.held()), clone.locker.held()) == (1, [])


@pytest.mark.parametrize(("client", "place"), [(9, b"\0"), (9, b"\1"), (8, b"\0")])
async def test_only_its_own_client_and_place_may_copy_a_claim(site, clock, protocol, client, place):
    _, obj = await cut_off_holder(site)
    name = client.to_bytes(CLIENT_BYTES) + place * (NAME_BYTES - CLIENT_BYTES)
    view = await ClaimClient(site(client).core, client).publish(obj, Claim(name, held=(EVERYTHING,)), ALICE, True)
    is_allowed = (client, place) == (9, b"\0") and protocol >= COPIED_CLAIMS
    assert view.status is (nfsstat3.NFS3_OK if is_allowed else nfsstat3.NFS3ERR_INVAL)
