"""Locks on files that have lost their last name (docs/internals/locks.md)."""

import errno

import pytest
import trio

from qunfs.locks.claims import RENEW_S, Claim, Claims
from qunfs.locks.keeper import IDLE_S
from qunfs.locks.probes import ASK_AGAIN_S, SILENCE_S
from qunfs.locks.ranges import EVERYTHING
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects import annex
from qunfs.objects.ids import ROOT
from qunfs.objects.state import ACCESS, CLAIM_ROWS
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import FINAL_KEY
from qunfs.vfs.locking import TrioRuntime
from tests.contents.conftest import ALICE, BOB, SUPERUSER
from tests.locks.conftest import fails, lock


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


def claims_in(site, obj):
    return [key[1:] for key, _ in site.core.state.rows_of(obj).scan(b"") if key[1:].startswith(CLAIM_ROWS)]


def bury(site, obj):
    for key in claims_in(site, obj):
        site.core.state.put(obj, key, None)
    site.core.state.put(obj, FINAL_KEY, b"")


@pytest.fixture
def small_annex(monkeypatch):
    monkeypatch.setattr("qunfs.objects.lock_names.ANNEXES", 1)
    monkeypatch.setattr(annex, "FILES_MAX", 1)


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


@pytest.mark.parametrize("is_locked_first", [False, True])
async def test_who_comes_after_the_removal_is_kept_out_too(site, clock, is_locked_first):
    a, b = site(), site()
    obj = await a.create()
    if is_locked_first:
        assert await a.take(lock(obj))
    await remove(b)
    assert await a.take(lock(obj))
    assert await b.locker.test(lock(obj), ALICE).outcome() is not None
    assert not await b.take(lock(obj))
    await a.locks.unlock(lock(obj))
    assert await b.take(lock(obj))
    assert not await a.take(lock(obj))


async def test_a_locker_that_has_left_holds_nobody_up_and_leaves_no_claim(site, clock):
    a, b = site(), site()
    obj = await a.create()
    assert await a.take(lock(obj))
    await remove(a)
    await a.locker.close()
    with trio.fail_after(1):
        assert await b.take(lock(obj))
    await b.locks.unlock(lock(obj))
    await trio.sleep(2 * IDLE_S)
    assert (b.locker.keepers, claims_in(a, annex.annex_of(obj))) == ({}, [])


async def test_a_lock_outlasts_the_burial_of_its_file(site, clock):
    a, b = site(), site()
    obj = await a.create()
    assert await a.take(lock(obj))
    await remove_while_open(b, obj)
    await trio.sleep(RENEW_S + IDLE_S)
    bury(b, obj)
    assert not await b.take(lock(obj))
    await a.locks.unlock(lock(obj))


async def test_a_holder_that_is_away_until_the_burial_has_lost(site, clock):
    a, b = site(), site()
    obj = await a.create()
    assert await a.take(lock(obj))
    a.link.is_up = False
    await remove_while_open(b, obj)
    await trio.sleep(RENEW_S + IDLE_S)
    bury(b, obj)
    assert await b.take(lock(obj))
    a.link.is_up = True
    await fails(a.locker.admit(ALICE.uid, ROOT))


async def test_a_holder_that_sleeps_until_the_burial_has_lost(site, clock, monkeypatch):
    a, b = site(), site()
    obj, now = await a.create(), TrioRuntime.now
    assert await a.take(lock(obj))
    await trio.sleep(1)
    await remove_while_open(b, obj)
    bury(b, obj)
    monkeypatch.setattr(TrioRuntime, "now", lambda self: now(self)._replace(wall_ns=now(self).wall_ns + 3600 * 10**9))
    assert await b.take(lock(obj))
    await fails(a.locker.admit(ALICE.uid, ROOT))


async def test_a_file_that_may_be_buried_with_its_claims_gets_no_new_lock(site, clock):
    a, b = site(bury_after_s=5), site(bury_after_s=5)
    obj = await a.create()
    assert await a.take(lock(obj))
    await remove_while_open(b, obj)
    await trio.sleep(5)
    bury(b, obj)
    await fails(b.take(lock(obj), wait=True), errno.ENOLCK)
    await fails(b.locker.test(lock(obj), ALICE).outcome(), errno.ENOLCK)
    await trio.sleep(RENEW_S + IDLE_S)
    await fails(a.locks.unlock(lock(obj)))


async def test_an_early_burial_does_not_end_the_turns_of_waiters(site, clock):
    a, b = site(bury_after_s=5), site(bury_after_s=5)
    obj = await a.create()
    assert await a.take(lock(obj))
    await remove(b)
    waiter = b.locker.request(lock(obj), ALICE, wait=True)
    assert not await waiter.wait(5)
    bury(b, obj)
    await fails(site(bury_after_s=5).take(lock(obj)), errno.ENOLCK)
    await a.locks.unlock(lock(obj))
    assert await waiter.outcome() is None


async def test_a_buried_file_gets_no_lock_by_a_mode_that_may_not_be_its_last(site, clock):
    a, b = site(), site()
    obj = await a.create()
    file = (await b.open(obj)).file
    await a.service.setattr(ALICE, obj, sattr3(mode=0o600))
    await remove_while_open(a, obj)
    assert await a.take(lock(obj))
    b.files.removed_elsewhere(file)
    bury(a, obj)
    await fails(b.take(lock(obj)), errno.ENOLCK)


@pytest.mark.parametrize("is_listed", [False, True])
@pytest.mark.parametrize("lies", [False, True])
async def test_who_may_not_open_a_removed_file_cannot_hold_it_up(site, clock, monkeypatch, is_listed, lies):
    a, b = site(), site()
    obj = await a.create(mode=0o600)
    await remove(a)
    if is_listed:
        assert await a.take(lock(obj))
    only_as(b, BOB)
    claims, real = Claims(b.link, b.core.client).lasting(lambda: 3600, bytes), Claims._update
    last = await claims.look(obj, BOB)
    access = ACCESS.pack(ALICE.uid, ALICE.gid, 0o666 if lies else 0o600)
    own = Claim(b.core.client.to_bytes(4, "big") + bytes(20), held=(EVERYTHING,), access=access)

    async def forging(*arguments):
        return (await real(*arguments))._replace(access=access, claims=(own,))

    with monkeypatch.context() as patch:
        patch.setattr(Claims, "_update", forging)
        views = [await claims.revoke(obj, claim, BOB) for claim in last.claims]
        views.append(await claims.publish(obj, own, BOB, is_new=True))
    assert lies or {view.status for view in views} == {nfsstat3.NFS3ERR_ACCES}
    with trio.fail_after(1):
        assert await a.take(lock(obj))
        await trio.sleep(0.5)
        await a.locks.unlock(lock(obj))


@pytest.mark.parametrize("change", [sattr3(mode=0o666), sattr3(mode=0), sattr3(uid=BOB.uid)])
@pytest.mark.parametrize("dies", [False, True])
async def test_a_lock_passes_on_after_a_chmod_or_chown_and_the_removal(site, clock, change, dies):
    a, b = site(), site()
    obj = await a.create(mode=0o600)
    assert await a.take(lock(obj))
    assert not (await b.service.setattr(SUPERUSER, obj, change)).status
    await remove(b)
    await trio.sleep(RENEW_S + IDLE_S)
    assert not await b.take(lock(obj), BOB)
    if dies:
        a.link.is_up = False
    else:
        await a.locks.unlock(lock(obj))
    assert await b.take(lock(obj), BOB, wait=True)


async def test_a_lock_outlasts_a_rename_over_its_file(site, clock):
    a, b = site(), site()
    obj, _ = await a.create(), await a.create(b"g")
    assert await a.take(lock(obj))
    assert not (await b.service.rename(SUPERUSER, ROOT, b"g", ROOT, b"f")).status
    assert not await b.take(lock(obj))


@pytest.mark.usefixtures("small_annex")
async def test_a_revoked_claim_does_not_come_back(site, clock):
    a, b = site(client=2), site(client=2)
    obj, other = await a.create(), await a.create(b"g")
    assert await a.take(lock(obj))
    a.link.is_up = False
    await remove(b)
    await remove(b, b"g")
    assert await b.take(lock(obj))
    await b.locks.unlock(lock(obj))
    await trio.sleep(1)
    await b.locker.request(lock(other), ALICE).wait(1)
    await b.locker.close()
    a.link.is_up = True
    await trio.sleep(1)
    await fails(a.locks.unlock(lock(obj)))


@pytest.mark.usefixtures("small_annex")
async def test_a_full_annex_refuses_until_a_file_is_unlocked_or_long_untouched(site, clock):
    a, b = site(client=2), site(client=2)
    files = [await a.create(name) for name in (b"f", b"g", b"h")]
    for name in (b"f", b"g", b"h"):
        await remove(a, name)
    assert await a.take(lock(files[0]))
    await fails(b.take(lock(files[1])), errno.ENOLCK)
    await a.locker.close()
    assert await b.take(lock(files[1]))
    b.link.is_up = False
    a.core.state.now += annex.KEPT_NS
    assert await site(client=2).take(lock(files[2]))


@pytest.mark.usefixtures("small_annex")
async def test_a_client_cannot_fill_an_annex_for_others(site, clock):
    greedy, a = site(), site()
    files = [await a.create(name) for name in (b"f", b"g")]
    for name in (b"f", b"g"):
        await remove(a, name)
    assert await greedy.take(lock(files[0]))
    await fails(greedy.take(lock(files[1])), errno.ENOLCK)
    assert await a.take(lock(files[1]))
    assert not await a.take(lock(files[0]))
    assert not await greedy.take(lock(files[1]))


@pytest.mark.parametrize(
    "odd", [{"name": b"\xff" * 24}, {"name": b"short"}, {"asked": 1 << 63}, {"held": ((9,),)}, {"access": b""}]
)
async def test_an_annex_takes_only_claims_that_others_can_read_and_ask(site, clock, monkeypatch, odd):
    a = site()
    obj, claim = await a.create(), Claim(a.core.client.to_bytes(4, "big") + bytes(20), held=(EVERYTHING,))
    claim = claim._replace(access=ACCESS.pack(0, 0, 0o666))
    await remove(a)
    real = Claims._update

    async def forging(*arguments):
        return (await real(*arguments))._replace(claims=(claim._replace(**odd),))

    monkeypatch.setattr(Claims, "_update", forging)
    with pytest.raises((ValueError, TypeError), match=r"out of bounds|not a span"):
        await Claims(a.core, a.core.client).lasting(lambda: 3600, bytes).publish(obj, claim, ALICE, is_new=True)
