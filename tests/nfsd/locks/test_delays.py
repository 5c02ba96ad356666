"""Locks while replicas are slow to answer."""

from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio
import trio.testing

from qunfs.nfsd.rpc import Peer
from qunfs.nfsd.xdr import opaque, uints
from tests.support.nlm_client import COOKIE, DENIED, GRANTED, NLM, NSM

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


def stall(site, monkeypatch) -> trio.Event:
    """The replicas answer when this event is set."""
    answer = trio.Event()
    getattr_ = site.service.getattr

    async def slowly(*arguments):
        await answer.wait()
        return await getattr_(*arguments)

    monkeypatch.setattr(site.service, "getattr", slowly)
    return answer


async def hand_over(site, client, *call, port: int = 700) -> None:
    await site.server.dispatcher.answer_untrusted(client.message(*call), Peer(ip_address(client.address), port))


@pytest.mark.parametrize(("state", "port", "for_bob"), [(5, 700, GRANTED), (3, 700, DENIED), (5, 7000, DENIED)])
async def test_a_reboot_ends_a_request_that_waits_for_the_replicas(site, monkeypatch, state, port, for_bob):
    async with site.serving() as (ann, bob):
        answer = stall(site, monkeypatch)
        ann = replace(ann, file=site.handle(b"/secure"))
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
