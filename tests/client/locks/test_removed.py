"""Locks on files that have lost their last name (docs/internals/locks.md)."""

import errno
from unittest.mock import Mock

import pytest
import trio

from qunfs.client.locks.claim_keeper import IDLE_S, LINGER_S
from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.ranges import EVERYTHING, LockKind, Span
from qunfs.client.locks.recall_tracker import ASK_AGAIN_S, SILENCE_S
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.locks import CLIENT_CLAIMS_MAX, END, HELD_MAX, HOST_BYTES_MAX
from qunfs.objects.state import CLAIM_ROWS, UNLINKED_ROW
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.methods import FINAL_KEY
from tests.client.locks.lockers import claims_on, fails, lock
from tests.support.file_layers import ALICE, BOB, SUPERUSER

pytestmark = pytest.mark.full


async def remove(site, name=b"f"):
    assert not (await site.service.remove(SUPERUSER, ROOT, name)).status


async def remove_while_open(site, obj):
    await site.open(obj)
    last = (await site.service.getattr(SUPERUSER, obj)).obj_attributes
    await remove(site)
    site.files.removed(obj, last._replace(nlink=0))


def only_as(site, who):
    update = site.link.update

    async def checked(call):
        if call.credentials != who:
            raise OperationRefused
        return await update(call)

    site.link.update = checked


def keys_of(site, obj):
    return [key[1:] for key, _ in site.core.state.rows_of(obj).scan(b"")]


def is_final(site, obj):
    return FINAL_KEY in keys_of(site, obj)


def claim_of(site, number=0, held=(EVERYTHING,)):
    return Claim(site.core.client.to_bytes(4, "big") + bytes([number]) * 20, held=held)


@pytest.mark.parametrize("remover", [0, 3])
async def test_waiters_go_on_waiting_and_then_take_turns(site, clock, remover):
    sites = [site() for _ in range(4)]
    obj = await sites[0].create()
    assert await sites[0].take(lock(obj))
    waiters = {one: one.locker.request(lock(obj), ALICE, wait=True) for one in sites[1:3]}
    await trio.sleep(1)
    await remove(sites[remover])
    holder = sites[0]
    while waiters:
        await trio.sleep(SILENCE_S + 2 * ASK_AGAIN_S)
        assert not any(waiter.is_done for waiter in waiters.values())
        await holder.locks.unlock(lock(obj))
        await trio.sleep(0.5)
        (holder,) = [one for one, waiter in waiters.items() if waiter.is_done]
        assert await waiters.pop(holder).outcome() is None


async def test_who_comes_after_the_removal_is_kept_out_too(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    await remove_while_open(b, obj)
    await trio.sleep(2 * IDLE_S)
    assert await b.locker.test(lock(obj), ALICE).outcome() is not None
    assert not await b.take(lock(obj))
    await a.locks.unlock(lock(obj))
    assert await b.take(lock(obj))
    assert not await a.take(lock(obj))


async def test_an_unlinked_file_is_stale_for_all_but_locks(site, clock):
    a = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    await remove(a)
    calls = [
        a.service.getattr(ALICE, obj),
        a.service.setattr(ALICE, obj, sattr3(mode=0o600)),
        a.service.setattr(ALICE, obj, sattr3(size=0)),
        a.service.link(SUPERUSER, obj, ROOT, b"again"),
    ]
    assert {(await call).status for call in calls} == {nfsstat3.NFS3ERR_STALE}
    assert not is_final(a, obj)
    await a.locks.unlock(lock(obj))


@pytest.mark.parametrize("end", ["idle", "asked", "closed", "revoked"])
async def test_a_removed_file_is_final_with_its_last_claim(site, clock, end):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    await remove(b)
    if end == "asked":
        assert not await b.take(lock(obj))
    assert not is_final(a, obj)
    if end == "closed":
        await a.locker.close()
    elif end == "revoked":
        await ClaimClient(b.core, b.core.client).revoke(obj, (await claims_on(b, obj))[0], SUPERUSER)
        await trio.sleep(1)
        await fails(a.locks.unlock(lock(obj)))
    else:
        await a.locks.unlock(lock(obj))
    await trio.sleep(2 * IDLE_S)
    assert is_final(a, obj)
    assert [key for key in keys_of(a, obj) if key.startswith((CLAIM_ROWS, UNLINKED_ROW))] == []
    assert a.locker.keepers == b.locker.keepers == {}


async def test_who_opened_a_lock_file_just_before_its_removal_gets_the_lock(site, clock):
    holder = site()
    rival = site()
    late = site()
    obj = await holder.create()
    assert await holder.take(lock(obj))
    assert not await rival.take(lock(obj))
    await trio.sleep(1)
    await remove(holder)
    await holder.locks.unlock(lock(obj))
    await trio.sleep(LINGER_S - 1)
    assert await late.locker.test(lock(obj), ALICE).outcome() is None
    assert await late.take(lock(obj))
    assert not await holder.take(lock(obj))


@pytest.mark.parametrize("was_locked", [False, True])
async def test_only_its_remover_locks_a_file_that_was_removed_without_claims(site, clock, was_locked):
    remover = site()
    other = site()
    obj = await remover.create()
    refreshed = []
    file = (await other.open(obj)).file
    if was_locked:
        assert await other.take(lock(obj))
    await remove_while_open(remover, obj)
    other.files.removed_elsewhere(file)
    await other.locks.unlock(lock(obj))
    await trio.sleep(2 * IDLE_S)
    remover.files.kernel.invalidate = refreshed.append
    for _ in range(2):
        assert await remover.locker.test(lock(obj), ALICE).outcome() is None
        assert await remover.take(lock(obj))
        await trio.sleep(2 * IDLE_S)
        waiter = remover.locker.request(lock(obj, owner=2), ALICE, wait=True)
        assert not await waiter.wait(1)
        await fails(other.take(lock(obj), wait=True), errno.ENOLCK)
        await fails(other.locker.test(lock(obj), ALICE).outcome(), errno.ENOLCK)
        await remover.locks.unlock(lock(obj))
        assert await waiter.outcome() is None
        await remover.locks.unlock(lock(obj, owner=2))
        await trio.sleep(IDLE_S)
        assert remover.locker.keepers == {}
    assert obj in refreshed


async def test_a_queued_removal_that_is_refused_gives_no_right_to_lock(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    known = (await a.open(obj)).file.known
    a.files.write_back.client = Mock()  # Its holder never reports that the replicas have the removal.
    a.files.removed(obj, known._replace(nlink=0))
    a.files.write_back.client = None
    await remove_while_open(b, obj)
    assert await b.take(lock(obj))
    await fails(a.take(lock(obj)), errno.ENOLCK)


async def test_the_claims_in_a_final_file_of_an_earlier_release_count_for_nothing(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    await ClaimClient(a.core, a.core.client).publish(obj, claim_of(a), ALICE, is_new=True)
    await remove(a)
    a.core.state.put(obj, FINAL_KEY, bytes(20))
    a.core.state.put(obj, UNLINKED_ROW, None)
    assert await claims_on(b, obj) == ()
    await fails(b.take(lock(obj), wait=True), errno.ENOLCK)


async def test_who_may_not_open_a_removed_file_cannot_hold_it_up(site, clock):
    a = site()
    b = site()
    obj = await a.create(mode=0o600)
    assert await a.take(lock(obj))
    await remove(a)
    only_as(b, BOB)
    claims = ClaimClient(b.link, b.core.client)
    (claim,) = await claims_on(a, obj)
    views = [await call(obj, claim, BOB) for call in (claims.ask, claims.revoke)]
    views.append(await claims.publish(obj, claim_of(b), BOB, is_new=True))
    assert {view.status for view in views} == {nfsstat3.NFS3ERR_ACCES}
    await a.locks.unlock(lock(obj))


async def test_the_claims_of_a_reader_make_no_request_of_the_holder_longer(site, clock):
    a = site()
    reader = site()
    obj = await a.create(mode=0o644)
    sizes = []
    update = a.link.update
    starts = range(END - HELD_MAX, END)
    spans = tuple(Span(LockKind.RECORD, at, at + 1, False, 1 << 62, b"h" * HOST_BYTES_MAX) for at in starts)
    for number in range(CLIENT_CLAIMS_MAX):
        claim = claim_of(reader, number, spans)
        assert not (await ClaimClient(reader.core, reader.core.client).publish(obj, claim, BOB, is_new=True)).status
    a.link.update = lambda call: (sizes.append(len(call.argument)), update(call))[1]
    assert await a.take(lock(obj, end=1))
    await remove(reader)
    await a.locks.unlock(lock(obj))
    await trio.sleep(2 * IDLE_S)
    assert a.locker.keepers == {}
    assert len(sizes) == 3
    assert max(sizes) < 100


@pytest.mark.parametrize("change", [sattr3(mode=0o666), sattr3(mode=0), sattr3(uid=BOB.uid)])
@pytest.mark.parametrize("dies", [False, True])
async def test_a_lock_passes_on_after_a_chmod_or_chown_and_the_removal(site, clock, change, dies):
    a = site()
    b = site()
    obj = await a.create(mode=0o600)
    assert await a.take(lock(obj))
    only_as(a, ALICE)  # The holder's client cannot fall back on the new owner or on root.
    assert not (await b.service.setattr(SUPERUSER, obj, change)).status
    await remove(b)
    await trio.sleep(2 * IDLE_S)
    assert not await b.take(lock(obj), BOB)
    with trio.move_on_after(3 * SILENCE_S):
        await b.take(lock(obj), BOB, wait=True)
    assert (len(a.locker.held()), len(b.locker.held())) == (1, 0)
    if dies:
        a.link.is_up = False
    else:
        await a.locks.unlock(lock(obj))
    assert await b.take(lock(obj), BOB, wait=True)


async def test_a_lock_outlasts_a_rename_over_its_file(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    _ = await a.create(b"g")
    assert await a.take(lock(obj))
    assert not (await b.service.rename(SUPERUSER, ROOT, b"g", ROOT, b"f")).status
    assert not await b.take(lock(obj))
