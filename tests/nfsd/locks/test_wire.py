"""NLM as clients see it."""

import contextlib
import random
from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio
import trio.testing

from qunfs.nfsd.portmap import Portmapper, entries_of
from qunfs.nfsd.record_marking import marked
from qunfs.nfsd.rpc import Dispatcher, Peer, Program
from qunfs.nfsd.rpc_client import FAILURES, RpcClient
from qunfs.nfsd.xdr import opaque, uints
from qunfs.objects.ids import ROOT
from tests.support.acls import setfacl
from tests.support.metadata import ROOT_USER
from tests.support.nlm_client import BLOCKED, COOKIE, DENIED, FAILED, GRANTED, NLM, NOLOCKS, NSM, PORTMAP, ROFS, STALE
from tests.support.programs import until

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


async def test_ranges_hold_between_machines_processes_and_exports(site):
    async with site.serving() as (ann, bob):
        assert await ann.lock(10, 0) == await ann.unlock(20, 5) == GRANTED
        namesake = replace(ann, address=bob.address)
        for other in (bob, namesake, replace(ann, svid=2), replace(bob, file=site.handle(b"/ro"))):
            assert await other.unlock() == await other.test(0, 10) == await other.test(20, 5) == GRANTED
            assert await other.test(19, 2) == (True, 10, 10)
            assert await other.test(2**64 - 1, 2**64 - 1) == (True, 25, 0)
            assert await other.lock(exclusive=False) == DENIED
        assert await ann.lock(exclusive=False) == await bob.lock(exclusive=False) == GRANTED


async def test_locks_follow_the_acl(site):
    file = await site.house.find(ROOT, b"file")
    await setfacl(site.house.service, file, "u::rw u:5:rw u:6: u:7:r g::r m::rw o::r")
    async with site.serving() as (ann, _):
        assert await replace(ann, uid=5).lock(0, 9) == GRANTED
        assert await replace(ann, uid=6).lock(10, 9, exclusive=False) == FAILED
        assert await replace(ann, uid=7).lock(10, 9) == FAILED
        assert await replace(ann, uid=7).lock(10, 9, exclusive=False) == GRANTED


async def test_a_lock_needs_a_good_handle_and_permission(site, caplog):
    private = site.access.handles.make(b"/", ROOT, await site.house.make(ROOT, b"private", mode=0o600))
    async with site.serving() as (ann, _):
        for export, status in ((b"/ro", ROFS), (b"/secure", FAILED), (b"/far", FAILED)):
            assert await replace(ann, file=site.handle(export)).lock() == status
        for forged in (b"", ann.file[:-4] + bytes(4)):
            assert await replace(ann, file=forged).lock() == await replace(ann, file=forged).unlock() == STALE
        assert await replace(ann, uid=5, file=private).lock(exclusive=False) == FAILED
        assert await replace(ann, uid=5).lock(0, 9) == FAILED
        assert await replace(ann, uid=5).lock() == GRANTED, "flock needs no right to write"
        assert await replace(ann, uid=5).lock(exclusive=False) == GRANTED
        await site.house.service.remove(ROOT_USER, ROOT, b"file")
        assert await ann.lock() == STALE
        assert await ann.unlock() == GRANTED
        assert site.locks.table.held() == []
    assert caplog.text.count("is refused a lock: the export or the file's mode") == 4


async def test_those_who_wait_are_called_back_in_turn(site):
    async with site.serving() as (ann, bob):
        impatient = replace(bob, svid=2)
        last = replace(bob, svid=3)
        await ann.lock()
        for client in (impatient, bob, last, bob):
            assert await client.lock(5, 7, block=True) == BLOCKED
        assert await impatient.cancel(5, 7) == GRANTED
        assert await impatient.cancel(5, 7) == GRANTED, "DENIED would mean that it has the lock"
        for before, client in ((ann, bob), (bob, last)):
            await before.unlock()
            assert await site.bobs.next() == (5, opaque(bytes(4)) + uints(True) + client.span(5, 7))
            assert await ann.test() == (True, 5, 7)


async def test_a_callback_goes_to_the_caller_whatever_it_calls_itself(site):
    async with site.serving() as (ann, bob):
        await ann.lock()
        await replace(bob, name=ann.address.encode()).lock(block=True)
        await ann.unlock()
        await site.bobs.next()
        assert site.anns.heard == []
        await bob.call(NSM, 2, accepted=3)  # there is no SM_MON


@pytest.mark.parametrize(
    ("what", "value", "has_it"),
    [("answer", uints(0, DENIED), False), ("told_port", 0, False), ("told_port", 2**16, False), ("answer", b"", True)],
    ids=["refused", "no lockd", "no such port", "perhaps taken"],
)
async def test_an_upgrade_stays_only_if_the_client_may_count_on_it(site, what, value, has_it):
    setattr(site.bobs, what, value)
    async with site.serving() as (ann, bob):
        assert await ann.lock(exclusive=False) == await bob.lock(exclusive=False) == GRANTED
        assert await bob.lock(block=True) == BLOCKED
        await ann.unlock()
        await until(lambda: not site.locks.table.waiting())
        assert await ann.test() == (has_it, 0, 0)
        assert await bob.lock(block=True) == GRANTED


async def test_an_unlock_does_not_overtake_the_lock_before_it(site):
    async with site.serving() as (ann, _):
        for _ in range(20):
            calls = ((2, ann.locking()), (4, ann.span()))
            pair = b"".join(marked(ann.message(NLM, number, COOKIE + rest)) for number, rest in calls)
            async with await trio.open_tcp_stream(ann.server, ann.port, local_address=ann.address) as stream:
                await stream.send_all(pair)
                await stream.send_eof()
                assert b"".join([part async for part in stream]).count(COOKIE + uints(GRANTED)) == 2
            assert site.locks.table.held() == []


async def test_messages_are_answered_by_messages(site):
    async with site.serving() as (ann, _):
        for procedure, arguments, status in (
            (6, uints(True) + ann.span(), GRANTED),
            (7, ann.locking(), GRANTED),
            (8, uints(True, True) + ann.span(), DENIED),
            (9, ann.span(), GRANTED),
        ):
            assert (await ann.call(NLM, procedure, COOKIE + arguments)).rest() == b""
            assert await site.anns.next() == (procedure + 5, COOKIE + uints(status))


async def test_shares_unmonitored_locks_and_free_all(site):
    async with site.serving() as (ann, bob):
        assert await ann.share(deny=2, access=1) == await bob.share(deny=0, access=1) == GRANTED
        assert await bob.share(deny=0, access=2) == await bob.share(deny=1, access=1) == DENIED
        assert await bob.share(0, 0, procedure=21) == await ann.share(deny=3, access=3) == GRANTED
        assert (await ann.nlm(22, ann.locking())).uint() == GRANTED
        assert (await bob.nlm(22, bob.locking(block=True))).uint() == DENIED
        await ann.call(NLM, 23, opaque(ann.name) + uints(ann.state))
        assert await bob.share(deny=3, access=3) == await bob.lock() == GRANTED


async def test_one_address_cannot_use_up_the_quota_of_another(site, caplog):
    async with site.serving(locks=(2, 9), waiters=(1, 9), hosts=(1, 9), shares=(1, 9), callbacks=(0, 0)) as (ann, bob):
        assert [await ann.lock(at, 1) for at in (0, 2, 4)] == [GRANTED, GRANTED, NOLOCKS]
        assert [await bob.lock(at, 1, block=True) for at in (0, 2, 4)] == [BLOCKED, NOLOCKS, GRANTED]
        assert await replace(bob, name=b"alias").lock(6, 1) == NOLOCKS
        assert [await one.share(0, 1) for one in (ann, replace(ann, svid=2), bob)] == [GRANTED, NOLOCKS, GRANTED]
        await ann.unlock()
        await until(lambda: "is not called back" in caplog.text)
    assert "an address may have 2 locks" in caplog.text


def damaged(chance: random.Random, data: bytes) -> bytes:
    for _ in range(chance.randrange(3)):
        at = chance.randrange(0, len(data) + 1, 4)
        word = chance.choice((b"", chance.randbytes(4), uints(chance.choice((0, 1, 2, 1025, 2**31, 2**32 - 1)))))
        data = data[:at] + word + (data[at + 4 :] if chance.random() < 0.9 else b"")
    return data


@pytest.mark.parametrize("seed", range(2))
async def test_damaged_arguments_are_answered(site, seed):
    chance = random.Random(seed)
    verdicts = set()
    portmapper = Dispatcher(Portmapper(entries_of([Program(*NLM, {})], b"tcp", "::", 2049), "::", b"tcp").programs)
    async with site.serving(hosts=(4, 8)) as clients:
        for _ in range(2000):
            client = chance.choice(clients)
            span = (chance.randrange(9), chance.randrange(4))
            program, procedures, arguments = chance.choice(
                [
                    (NLM, (1, 6), COOKIE + uints(True) + client.span(*span)),
                    (NLM, (2, 3, 7, 22), COOKIE + client.locking(*span, block=True)),
                    (NLM, (4, 9), COOKIE + client.span(*span)),
                    (NLM, (20, 21, 23), COOKIE + client.names() + uints(1, 1, 0)),
                    (NSM, range(7), opaque(client.name) + uints(5)),
                    (PORTMAP, range(6), uints(*NLM, 6, 0)),
                    ((PORTMAP[0], 4), (3, 4), uints(*NLM) + opaque(b"tcp6") + opaque(b"::1.0.111") + opaque(b"")),
                ]
            )
            dispatcher = site.server.dispatcher if program in (NLM, NSM) else portmapper
            message = client.message(program, chance.choice(procedures), damaged(chance, arguments))
            verdicts.add((await dispatcher.answer_untrusted(message, Peer(ip_address(client.address), 700)))[20:24])
    assert verdicts == {uints(0), uints(3), uints(4)}, "success, no such procedure and garbage, but no system error"


async def test_damaged_replies_raise_only_what_callers_expect(monkeypatch):
    monkeypatch.setattr("secrets.randbits", lambda _: 7)
    chance = random.Random(0)
    understood = 0
    for _ in range(500):
        ours, theirs = trio.testing.memory_stream_pair()
        await theirs.send_all(damaged(chance, marked(uints(7, 1, 0, 0, 0, 0, 42))) + bytes(chance.choice((0, 5000))))
        await theirs.send_eof()
        with contextlib.suppress(*FAILURES):
            understood += (await RpcClient(ours, *PORTMAP).call(3)).uint() == 42
    assert 0 < understood < 500
