"""Locks while replicas or clients are slow to answer."""

from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio
import trio.testing

from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.manager import LockManager
from qunfs.nfsd.locks.table import Host, Lock, Owner
from qunfs.nfsd.rpc import Peer
from qunfs.nfsd.xdr import opaque, uints
from tests.nfsd.locks.client import COOKIE, DENIED, GRANTED, NLM, NSM

POLL_S = 30
"""How often Linux asks again for a lock that it waits for."""


def stall(site, monkeypatch) -> trio.Event:
    """The replicas answer when this event is set."""
    answer, getattr_ = trio.Event(), site.house.service.getattr

    async def slowly(*arguments):
        await answer.wait()
        return await getattr_(*arguments)

    monkeypatch.setattr(site.house.service, "getattr", slowly)
    return answer


async def never(*_arguments) -> None:
    await trio.sleep_forever()


async def hand_over(site, client, *call, port: int = 700) -> None:
    await site.server.dispatcher.answer_untrusted(client.message(*call), Peer(ip_address(client.address), port))


@pytest.mark.parametrize(("state", "port", "for_bob"), [(5, 700, GRANTED), (3, 700, DENIED), (5, 7000, DENIED)])
async def test_a_reboot_ends_a_request_that_waits_for_the_replicas(site, monkeypatch, state, port, for_bob):
    async with site.serving() as (ann, bob):
        answer, ann = stall(site, monkeypatch), replace(ann, file=site.handle(b"/secure"))
        async with trio.open_nursery() as calls:
            calls.start_soon(hand_over, site, ann, NLM, 2, COOKIE + ann.locking())
            await trio.testing.wait_all_tasks_blocked()
            await hand_over(site, ann, NSM, 6, opaque(ann.name) + uints(state), port=port)
            answer.set()
        assert await bob.lock() == for_bob


async def test_free_all_ends_a_share_that_waits_for_the_replicas(site, monkeypatch):
    async with site.serving() as (ann, bob):
        answer = stall(site, monkeypatch)
        async with trio.open_nursery() as calls:
            calls.start_soon(hand_over, site, ann, NLM, 20, COOKIE + ann.names() + uints(3, 3, 0))
            await trio.testing.wait_all_tasks_blocked()
            await hand_over(site, ann, NLM, 23, opaque(ann.name) + uints(0))
            answer.set()
        assert await bob.share(deny=3, access=3) == GRANTED


async def test_reclaiming_does_not_wait_for_the_replicas_since_the_grace_period_does_not(site, monkeypatch):
    async with site.serving() as (ann, _):
        await ann.lock()
    async with site.serving() as (ann, _), trio.open_nursery() as calls:
        stall(site, monkeypatch)
        calls.start_soon(hand_over, site, ann, NLM, 2, COOKIE + ann.locking(reclaim=True))
        await trio.testing.wait_all_tasks_blocked()
        assert len(site.locks.table.held()) == 1


async def test_clients_behind_firewalls_do_not_keep_a_free_lock_from_each_other(tmp_path, monkeypatch, autojump_clock):
    """Each asks again just while the lock is offered to one of the others."""
    monkeypatch.setattr(Callbacks, "_connect", never)
    locks = LockManager(tmp_path, Callbacks("127.0.0.1", 0), 0)
    held, *wanted = [Lock(1, Owner(Host(ip_address(f"127.0.21.{n}"), b""), 1, b""), 0, 9, True) for n in range(2, 6)]

    async def use(lock: Lock) -> None:
        while not locks.table.lock(lock):
            locks.table.wait(lock, b"")
            await trio.sleep(POLL_S)
        locks.table.unlock(lock)

    async with trio.open_nursery() as server:
        server.start_soon(locks.run, lambda _: True)
        locks.table.lock(held)
        with trio.fail_after(4 * POLL_S):
            async with trio.open_nursery() as clients:
                for lock in wanted:
                    clients.start_soon(use, lock)
                    await trio.sleep(POLL_S / 3)
                await trio.sleep(1)
                locks.table.unlock(held)
        server.cancel_scope.cancel()
