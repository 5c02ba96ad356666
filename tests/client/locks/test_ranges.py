"""A locker with more ranges than a claim can show blocks no free bytes, and gives away no locked ones."""

import errno
import random

import pytest
import trio

from qunfs.client.locks.claim_keeper import BUSY_S
from qunfs.client.locks.claims import Claim
from qunfs.client.locks.competing_claims import CompetingClaims
from qunfs.client.locks.ranges import EVERYTHING, LockKind, Span, covers, in_the_way, outline
from qunfs.client.locks.recall_tracker import EVASIONS_MAX
from qunfs.client.locks.table import LockTable, Request
from qunfs.objects.locks import HELD_MAX
from tests.client.locks.lockers import fails, lock
from tests.support.file_layers import ALICE

pytestmark = pytest.mark.full


MANY = HELD_MAX + 72


def byte(obj, at, owner=1, **how):
    return lock(obj, owner, at, at + 1, **how)


async def lock_even_bytes(site, count=MANY, **how):
    obj = await site.create()
    for at in range(0, 2 * count, 2):
        assert await site.take(byte(obj, at, **how))
    return obj


@pytest.mark.parametrize("wait", [False, True])
async def test_free_bytes_can_be_locked_with_one_question_each(site, clock, wait):
    a = site()
    b = site()
    obj = await lock_even_bytes(a)
    for at in (100_000, 1, 201, 203):
        request = b.locker.request(byte(obj, at), ALICE, wait=wait)
        assert await request.wait(1)
        assert await request.outcome() is None
    assert b.core.methods["lock.ask"] == 4
    assert not await a.take(byte(obj, 201))
    assert await a.take(byte(obj, 205))
    assert not await b.take(byte(obj, 205))


async def test_locked_bytes_are_refused_and_then_handed_to_a_waiter(site, clock):
    a = site()
    b = site()
    obj = await lock_even_bytes(a)
    assert [await b.take(byte(obj, at)) for at in (0, 200, 2 * MANY - 2)] == [False] * 3
    waiter = b.locker.request(byte(obj, 100), ALICE, wait=True)
    assert not await waiter.wait(12)
    a.locker.unlock(byte(obj, 100))
    assert await waiter.wait(1)
    assert await waiter.outcome() is None


@pytest.mark.parametrize("first", [100, 101])
async def test_a_test_gets_the_true_answer(site, clock, first):
    a = site()
    b = site()
    obj = await lock_even_bytes(a)
    for at in (first, 200, 201):
        obstacle = await b.locker.test(byte(obj, at), ALICE).outcome()
        assert (obstacle and (obstacle.start, obstacle.end)) == (None if at % 2 else (at, at + 1))


async def test_a_waiter_that_was_held_up_by_its_own_locker_meanwhile_goes_on_waiting(site, clock):
    a = site()
    b = site()
    obj = await lock_even_bytes(a)
    waiter = b.locker.request(lock(obj, 1, 100, 102), ALICE, wait=True)
    assert not await waiter.wait(2)
    assert await b.take(byte(obj, 101, 2))
    await trio.sleep(0.5)
    a.locker.unlock(byte(obj, 300))  # The holder sees that nobody wants the span, and no longer shows its lock.
    a.locker.keepers[obj].note_recall()
    await trio.sleep(0.5)
    b.locker.unlock(byte(obj, 101, 2))
    assert not await waiter.wait(2)
    a.locker.unlock(byte(obj, 100))
    assert await waiter.outcome() is None


async def test_a_waiter_outlasts_a_long_commit_of_a_rough_claim(site, clock, monkeypatch):
    async def settle(*_):
        await trio.sleep(3 * EVASIONS_MAX * BUSY_S)

    a = site()
    b = site()
    obj = await lock_even_bytes(a)
    assert await b.take(byte(obj, 1))
    monkeypatch.setattr(a.locks, "settle", settle)
    assert await b.take(byte(obj, 101), wait=True)


def test_a_test_is_not_refused_before_a_rough_claim_was_shown_its_span():
    table = LockTable()
    rivals = CompetingClaims(table)
    request = Request(byte(1, 101), ALICE, trio.Event(), is_test=True, questions={b"a": 1})
    table.requests.append(request)
    rivals.saw([Claim(b"a", 1, 1, True, "", (lock(1).span.roughened(),), (), ())], 0)
    rivals.judge(request, None)
    assert not request.is_done
    rivals.judge(request, Claim(b"b", 0, 0, True, "", (), (request.lock.span,), ()))
    assert request.error.errno == errno.ENOLCK


async def test_shared_ranges_and_the_other_kind_stay_open(site, clock):
    a = site()
    b = site()
    obj = await lock_even_bytes(a, shared=True)
    assert await b.take(lock(obj, shared=True))
    assert await b.take(lock(obj, 2, kind=LockKind.FLOCK))
    assert not await b.take(byte(obj, 100))


async def test_ranges_that_unlocking_has_split_block_no_free_bytes(site, clock):
    a = site()
    b = site()
    obj = await a.create()
    assert await b.take(lock(obj, kind=LockKind.FLOCK))
    assert await a.take(lock(obj))
    for at in range(1, 2 * MANY, 2):
        a.locker.unlock(byte(obj, at))
    assert [await b.take(byte(obj, at, 2)) for at in (1, 2, 301)] == [True, False, True]


async def test_a_claim_that_cannot_be_cut_further_gives_enolck_until_there_are_few_locks(site, clock, monkeypatch):
    monkeypatch.setattr("qunfs.client.locks.claim_keeper.HELD_MAX", 3)
    monkeypatch.setattr("qunfs.client.locks.ranges.HELD_MAX", 3)
    a = site()
    b = site()
    obj = await lock_even_bytes(a, 10)
    assert [await b.take(byte(obj, at)) for at in (3, 7)] == [True, True]
    for wait in (False, True):
        with trio.fail_after(10):
            await fails(b.take(byte(obj, 11), wait=wait), errno.ENOLCK)
    a.locker.unlock(lock(obj, 1, 0, 15))
    assert [await b.take(byte(obj, at)) for at in (11, 16)] == [True, False]


async def test_a_test_that_has_no_slot_for_a_claim_gives_enolck(site, clock, monkeypatch):
    monkeypatch.setattr("qunfs.objects.locks.CLAIMS_MAX", 1)
    a = site()
    b = site()
    obj = await lock_even_bytes(a)
    with trio.fail_after(10):
        await fails(b.locker.test(byte(obj, 101), ALICE).outcome(), errno.ENOLCK)


@pytest.mark.parametrize("seed", range(5))
def test_an_outline_covers_the_locks_within_the_claim_and_is_stable(seed):
    chance = random.Random(seed)

    def spans(count):
        starts = [chance.randrange(5000) for _ in range(count)]
        return [Span(chance.randint(1, 3), at, at + chance.randint(1, 9), chance.random() < 0.5) for at in starts]

    locked = spans(300)
    claimed = (EVERYTHING,)
    for _ in range(3):
        wanted = spans(4)
        before = claimed
        claimed = outline(locked, claimed, wanted)
        assert all(covers(claimed, span) for span in locked)
        assert all(covers(before, span) for span in claimed)
        assert [bool(in_the_way(claimed, one)) for one in wanted] == [bool(in_the_way(locked, one)) for one in wanted]
        assert outline(locked, claimed, wanted) == claimed
