"""Where two rules of docs/internals/locks.md meet, races, and what a malevolent client may try."""

import contextlib
import operator

import pytest
import trio

from qunfs.client.locks.claim_keeper import BUSY_S
from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.interfaces import ClockReading
from qunfs.client.locks.ranges import EVERYTHING
from qunfs.client.locks.recall_mailbox import RELY_S
from qunfs.client.locks.recall_tracker import SILENCE_S
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.lock_coherence import TrioRuntime
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.lock_names import mailbox_of
from qunfs.objects.locks import HELD_MAX, WANTED_MAX
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import RECALL
from qunfs.protocol.model.packing import pack
from tests.client.locks.lockers import TRIP_S, fails, lock, revoke
from tests.support.file_layers import ALICE, BOB

pytestmark = pytest.mark.full


def raw_claim(site, **rest):
    return Claim(site.core.client.to_bytes(4, "big") + bytes(20), **rest)


async def test_a_waiter_does_not_starve_behind_locks_that_are_shorter_than_a_round_trip(site, clock, nursery):
    a = site()
    b = site()
    obj = await a.create()

    async def loop(owner):
        while True:
            await a.take(lock(obj, owner), wait=True)
            await trio.sleep(TRIP_S / 2)
            a.locker.unlock(lock(obj, owner))

    nursery.start_soon(loop, 1)
    nursery.start_soon(loop, 2)
    await trio.sleep(0.05)
    assert await b.locker.request(lock(obj), ALICE, wait=True).wait(0.6)


async def test_a_lock_that_is_held_for_long_is_answered_for_at_once(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    assert await a.take(lock(obj, 1, 0, 1))
    await trio.sleep(RELY_S + 1)
    await a.layer.write(handle, 0, b"new")
    assert await b.locker.request(lock(obj), ALICE).wait(BUSY_S / 2)


async def test_a_loser_that_unlocks_late_does_not_harm_the_next_holder_on_its_mount(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj, BOB)
    assert await a.take(lock(obj, 1))
    await revoke(b, obj)
    await trio.sleep(1)
    assert await a.take(lock(obj, 2), BOB)
    await a.layer.write(handle, 0, b"one")
    assert a.locker.unlock(lock(obj, 1))
    await a.locker.recover(obj)
    await a.layer.write(handle, 3, b"two")
    a.locker.unlock(lock(obj, 2))
    assert await b.take(lock(obj))
    assert await b.contents(obj) == b"onetwo"


async def test_a_lock_that_is_held_when_writes_are_dropped_still_guards_the_next(site, clock, blocks):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    assert await a.take(lock(obj))
    await a.layer.write(handle, 0, b"old")
    blocks.is_full = True
    await b.take(lock(obj))
    blocks.is_full = False
    await a.layer.write(handle, 0, b"new")
    a.locker.unlock(lock(obj))
    assert await b.take(lock(obj))
    assert await b.contents(obj) == b"new"


async def test_a_full_disk_costs_no_lock(site, clock, blocks):
    a = site()
    b = site()
    obj = await a.create()
    handle = await a.open(obj)
    assert await a.take(lock(obj))
    await a.layer.write(handle, 0, b"new")
    blocks.is_full = True
    assert not await b.take(lock(obj))
    blocks.is_full = False
    with pytest.raises(StatusError):
        await a.layer.fsync(handle)


async def test_a_broken_lock_does_not_take_its_users_others_with_it(site, clock):
    a = site()
    b = site()
    public = await a.create()
    private = await a.create(b"g", 0o600)
    handle = await a.open(private)
    assert await a.take(lock(public))
    assert await a.take(lock(private))
    await a.layer.write(handle, 0, b"new")
    a.link.is_up = False
    await revoke(b, public)
    asking = b.locker.request(lock(private), ALICE)
    await trio.sleep(1)
    a.link.is_up = True
    assert await asking.outcome() is not None


async def test_a_user_whom_the_replicas_refuse_costs_no_other_a_lock(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    query = a.link.query
    update = a.link.update

    async def unless_bob(send, *calls):
        if calls[0].credentials == BOB:
            await trio.sleep(TRIP_S)
            raise OperationRefused
        return await send(*calls)

    a.link.query = lambda *calls: unless_bob(query, *calls)
    a.link.update = lambda call: unless_bob(update, call)
    assert await a.take(lock(obj))
    assert not await a.take(lock(obj, 2), BOB)
    assert not await b.take(lock(obj))


async def test_a_change_of_another_file_that_waits_for_the_replicas_does_not_land_after_the_loss(site, clock, nursery):
    a = site()
    b = site()
    obj = await a.create()
    counter = await a.create(b"g")
    theirs = await b.open(counter)
    assert await a.take(lock(obj))
    a.link.is_up = False
    nursery.start_soon(fails, a.service.setattr(ALICE, counter, sattr3(size=0)))
    assert await b.take(lock(obj))
    await b.layer.write(theirs, 0, b"42")
    await b.layer.release(theirs)
    a.link.is_up = True
    await trio.sleep(5)
    assert await b.contents(counter) == b"42"


@pytest.mark.parametrize("is_closed_meanwhile", [False, True])
async def test_what_is_closed_after_the_unlock_does_not_land_after_the_loss(site, clock, nursery, is_closed_meanwhile):
    a = site()
    b = site()
    obj = await a.create()
    counter = await a.create(b"g")
    mine = await a.open(counter)
    assert await a.take(lock(obj))
    await a.layer.write(mine, 0, b"1")
    await a.locks.unlock(lock(obj))
    a.link.is_up = False

    async def close():
        with pytest.raises((OSError, StatusError)):
            await a.layer.flush(mine)

    if is_closed_meanwhile:
        nursery.start_soon(close)
    assert await b.take(lock(obj))
    assert await b.contents(counter) == b""
    a.link.is_up = True
    await trio.sleep(10)
    if not is_closed_meanwhile:
        await close()
    assert await b.contents(counter) == b""


async def test_a_user_is_fenced_only_until_what_was_written_under_the_lock_is_closed(site, clock):
    a = site()
    obj = await a.create()
    counter = await a.create(b"g")
    mine = await a.open(counter)
    assert await a.take(lock(obj))
    await a.layer.write(mine, 0, b"1")
    await a.locks.unlock(lock(obj))
    assert a.locker.guard(ALICE.uid)
    assert a.layer._is_locking(ALICE.uid, counter)
    await a.layer.release(mine)
    assert not a.locker.guard(ALICE.uid)
    assert not a.layer._is_locking(ALICE.uid, counter)


async def test_a_lock_keeps_only_the_commits_that_it_guards_out_of_write_back(site, clock):
    a = site()
    obj = await a.create()
    written = await a.create(b"g")
    unrelated = await a.create(b"h")
    assert await a.take(lock(obj))
    await a.layer.write(await a.open(written), 0, b"1")
    assert [a.locker.guards(ALICE.uid, one) for one in (obj, written, unrelated)] == [True, True, True]
    assert [a.locker.guards(BOB.uid, one) for one in (obj, written, unrelated)] == [True, True, False]


async def test_a_holder_that_never_says_what_it_holds_does_not_hold_up_who_will_not_wait(site, clock, nursery):
    a = site()
    b = site()
    obj = await a.create()
    claims = ClaimClient(a.link, a.core.client)
    claim = raw_claim(a, is_exact=False, held=(EVERYTHING,))
    await claims.publish(obj, claim, ALICE, is_new=True)

    async def answer():
        while True:
            await trio.sleep(2)
            await claims.publish(obj, claim._replace(answered=1 << 60), ALICE)

    nursery.start_soon(answer)
    assert await b.locker.request(lock(obj), ALICE).wait(5 * SILENCE_S)


# --- races ------------------------------------------------------------------------------------------------------------


async def test_a_claim_cannot_say_that_it_holds_what_another_does(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    view = await ClaimClient(b.core, b.core.client).publish(obj, raw_claim(b, held=(EVERYTHING,)), ALICE, is_new=True)
    assert (view.status, len(view.claims)) == (nfsstat3.NFS3ERR_INVAL, 1)


async def test_a_revoked_claim_does_not_come_back_with_a_late_answer(site, clock):
    a = site()
    obj = await a.create()
    claims = ClaimClient(a.core, a.core.client)
    claim = raw_claim(a, held=(EVERYTHING,))
    await claims.publish(obj, claim, ALICE, is_new=True)
    await claims.revoke(obj, claim, ALICE)
    assert (await claims.publish(obj, claim, ALICE)).claims == ()


async def test_an_answer_that_comes_just_before_the_revocation_saves_the_claim(site, clock):
    a = site()
    obj = await a.create()
    claims = ClaimClient(a.core, a.core.client)
    claim = raw_claim(a, held=(EVERYTHING,))
    await claims.publish(obj, claim, ALICE, is_new=True)
    number = (await claims.ask(obj, claim, ALICE)).named(claim.name).asked
    await claims.publish(obj, claim._replace(answered=number), ALICE)
    assert len((await claims.revoke(obj, claim, ALICE, unless_answered=number)).claims) == 1


async def test_a_late_answer_of_the_mailbox_prolongs_nothing(site, clock):
    a = site()
    obj = await a.create()
    query = a.link.query
    assert await a.take(lock(obj))
    await trio.sleep(1)

    async def slowly(*calls):
        answers = await query(*calls)
        await trio.sleep(SILENCE_S)
        return answers

    a.link.query = slowly
    await trio.sleep(SILENCE_S + 1)
    assert not a.locker.admits(ALICE.uid, obj)


async def test_the_mailbox_does_not_speak_for_a_claim_whose_answer_is_stuck(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await a.take(lock(obj))
    a.link.update = lambda _: trio.Event().wait()
    assert await b.take(lock(obj))
    assert not a.locker.admits(ALICE.uid, obj)


@pytest.mark.parametrize(
    "jump", [ClockReading(RELY_S, 0), ClockReading(0, int(RELY_S * 1e9))], ids=["monotonic", "wall"]
)
async def test_either_clock_ends_the_reliance(site, clock, monkeypatch, jump):
    """The wall clock may be set back, and the other stands still in a suspend."""
    a = site()
    obj = await a.create()
    now = TrioRuntime.now
    assert await a.take(lock(obj))
    monkeypatch.setattr(
        TrioRuntime, "now", lambda self: ClockReading(*map(operator.add, now(self), jump, strict=False))
    )
    assert not a.locker.admits(ALICE.uid, obj)


# --- bounds -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("which", "most"), [("held", HELD_MAX), ("wanted", WANTED_MAX), ("queued", WANTED_MAX)])
async def test_the_spans_of_a_claim_are_bounded(site, clock, which, most):
    a = site()
    claim = raw_claim(a, **{which: (EVERYTHING,) * (most + 1)})
    with pytest.raises(ValueError, match="too many spans"):
        await ClaimClient(a.core, a.core.client).publish(await a.create(), claim, ALICE, is_new=True)


async def test_a_mailbox_is_bounded(site, clock, monkeypatch):
    monkeypatch.setattr("qunfs.objects.locks.RINGS_MAX", 2)
    a = site()
    claims = ClaimClient(a.core, a.core.client)
    claim = raw_claim(a, held=(EVERYTHING,))
    for name in (b"f", b"g", b"h"):
        obj = await a.create(name)
        await claims.publish(obj, claim, ALICE, is_new=True)
        await claims.ask(obj, claim, ALICE)
    rings = await claims.read_mailbox(0, ALICE)
    assert (len(rings.files), rings.is_all) == (2, False)


async def test_nobody_can_give_a_mailbox_another_type(site, clock):
    a = site()
    b = site()
    mailbox = mailbox_of(a.core.client)
    with pytest.raises(AssertionError, match="WRONG_TYPE"):
        await b.core.update(Call(RECALL, ((mailbox, "file"),), pack(0), BOB, mailbox))


class Mapping:
    """A kernel with one dirty page, which it drops if that is refused."""

    def __init__(self, site, handle, data):
        self._site = site
        self._handle = handle
        self.data = data
        site.locks.pages = self

    async def refresh(self, file):
        await self.send_mapped(file)

    async def lower_sizes(self): ...

    async def send_mapped(self, file):
        if file is self._handle.file and self.data:
            data = self.data
            self.data = b""
            with contextlib.suppress(OSError):
                await self._site.layer.write(self._handle, 0, data, mapped=True)


@pytest.mark.parametrize("sent", ["before the outage", "in doubt", "after the loss"])
@pytest.mark.parametrize("who", [ALICE, BOB])
async def test_pages_of_another_file_that_come_after_the_unlock_are_fenced(site, clock, nursery, sent, who):
    a = site()
    b = site()
    obj = await a.create()
    other = await a.create(b"g")
    handle = await a.open(other, who)
    assert await a.take(lock(obj))
    kernel = Mapping(a, handle, b"old")
    await a.locks.unlock(lock(obj))
    if sent == "before the outage":
        await kernel.send_mapped(handle.file)
    a.link.is_up = False
    assert await b.take(lock(obj), wait=True)
    theirs = await b.open(other)
    await b.layer.write(theirs, 0, b"new")
    await b.layer.release(theirs)
    if sent == "in doubt":
        nursery.start_soon(kernel.send_mapped, handle.file)
        await trio.sleep(1)
    a.link.is_up = True
    await trio.sleep(2)
    await kernel.send_mapped(handle.file)
    with contextlib.suppress(OSError):
        await a.layer.release(handle)
    assert await b.contents(other) == (b"new" if who == ALICE else b"old")
