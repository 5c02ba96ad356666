"""A server that listens on all addresses answers and calls back from the one that a client has used."""

import socket
from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio

from qunfs.nfsd.datagrams import serve_datagrams
from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.portmap import Portmapper
from qunfs.nfsd.rpc import Dispatcher
from qunfs.nfsd.server import listen
from qunfs.nfsd.xdr import opaque, uints
from qunfs.protocol.model.errors import LocalError
from tests.support.nlm_client import BLOCKED, COOKIE, DENIED, GRANTED, NLM, PORTMAP, Client

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


ANY, SECOND = "0.0.0.0", "127.0.21.100"  # noqa: S104 - only loopback is admitted


@pytest.mark.parametrize(("host", "called"), [(ANY, SECOND), ("::", SECOND), ("::", "::1")])
async def test_the_portmapper_answers_a_datagram_from_its_destination_and_names_that(host, called):
    try:
        listen(called, 0).close()
        sock = listen(host, 0, socket.SOCK_DGRAM)
    except LocalError:
        pytest.skip("this machine has no IPv6")
    source, netid = ("::1", b"udp6") if ":" in called else ("127.0.21.2", b"udp")
    with sock:
        async with trio.open_nursery() as tasks:
            tasks.start_soon(
                serve_datagrams, sock, Dispatcher(Portmapper([], host, b"udp").programs), lambda at: at.is_loopback
            )
            client = Client(sock.getsockname()[1], address=source, server=called, udp=True)
            reply = await client.call((PORTMAP[0], 4), 3, uints(*PORTMAP) + opaque(netid) + 2 * opaque(b""))
            assert reply.opaque(255).decode() == f"{called}.0.111"
            tasks.cancel_scope.cancel()


async def test_results_offers_and_notices_of_a_restart_come_from_the_mounted_address(site):
    async with site.serving(host=ANY) as (ann, bob):
        ann = replace(ann, server=SECOND)
        await bob.lock()
        await ann.call(NLM, 7, COOKIE + ann.locking(block=True))
        assert await site.anns.next() == (12, COOKIE + uints(BLOCKED))
        await bob.unlock()
        await site.anns.next()
    async with site.serving(host=ANY):
        assert (await site.anns.next())[1].startswith(opaque(SECOND.encode()))
    assert site.anns.callers == {SECOND}


async def test_a_repeated_message_gets_the_first_result_again(site):
    async with site.serving() as (ann, bob):
        await bob.lock()
        for _ in range(2):
            await replace(ann, xid=7).call(NLM, 7, COOKIE + ann.locking())
            assert await site.anns.next() == (12, COOKIE + uints(DENIED))
            assert await bob.unlock() == GRANTED


def test_a_server_has_only_local_addresses_on_which_it_listens():
    assert Callbacks(ANY, 0).has_address(ip_address(SECOND))
    assert not Callbacks(ANY, 0).has_address(ip_address("203.0.113.77"))
    assert not Callbacks("127.0.0.1", 0).has_address(ip_address(SECOND))
