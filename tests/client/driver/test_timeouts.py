"""Timeouts outlast slow servers and links, but neither silent servers nor liars."""

import socket
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from qunfs.client.driver import base, timeouts
from qunfs.client.driver import client as client_module
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.net.reactor import Reactor
from qunfs.net.tcp import Traffic
from qunfs.net.tls import Peer
from qunfs.objects import REGISTRY
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.messages import StatusQuery

BUSY_S = 20


def idle(_now):
    return Traffic(0.001, 0, 0, 0)


def far(_now):
    return Traffic(0.8, 0, 0, 0)


def receiving(now):
    return Traffic(0.001, 0, int(100 * min(now, BUSY_S)), 0)


def sending(now):
    return Traffic(0.001, int(100 * min(now, BUSY_S)), 0, 1 << 20)


def polling(now):
    return Traffic(0.001, int(100 * now), 0, int(100 * now))


def about(seconds):
    return pytest.approx(seconds, abs=0.7)


@pytest.fixture
async def core(bench, monkeypatch, nursery, autojump_clock):
    """A client in simulated time whose servers never reply.  ``links`` has a function of time for each connection."""
    for module in (base, client_module, timeouts):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=trio.current_time))
    made = QuClient(bench.cluster, None, REGISTRY)
    made.links, made._dial, made._wait_alone = [], Mock(), Mock()
    monkeypatch.setattr(Reactor, "traffic", lambda _: dict(enumerate(one(trio.current_time()) for one in made.links)))
    nursery.start_soon(made.pump)
    yield made
    nursery.cancel_scope.cancel()
    made.close()


async def reply_every(core, seconds, count):
    for _ in range(count):
        await trio.sleep(seconds)
        ticket = min(core._waiters)
        core._client.cancel(ticket, trio.current_time())
        core._client.completions.append(Completion(ticket, "reply", None))
        core._after_activity()


async def request(core):
    await core._finish(core._client.submit_question(0, StatusQuery(), trio.current_time()))


async def time_of_stall(core):
    while core.stalled(2) is None:  # noqa: ASYNC110 - as its users do
        await trio.sleep(0.1)
    return trio.current_time()


@pytest.mark.parametrize(
    ("links", "seconds"),
    [
        pytest.param([], 2, id="dead"),
        pytest.param([idle] * 6, 2, id="stopped"),
        pytest.param([polling] * 6, 2, id="polls"),
        pytest.param([far] * 6, 8, id="far"),
        pytest.param([receiving] * 2, BUSY_S + 2, id="download"),
        pytest.param([sending] * 2, BUSY_S + 2, id="upload"),
        pytest.param([far, *[idle] * 5], 2, id="far-liar"),
        pytest.param([receiving, *[idle] * 5], 2, id="trickling-liar"),
    ],
)
@pytest.mark.parametrize("is_job", [False, True], ids=["question", "job"])
async def test_only_several_slow_servers_lengthen_a_wait(core, autojump_clock, links, seconds, is_job):
    core.links = links
    with trio.fail_after(2 * BUSY_S):
        async with trio.open_nursery() as requests:
            requests.start_soon(request, core)
            await (time_of_stall(core) if is_job else core.ask(0, StatusQuery(), 2))
            requests.cancel_scope.cancel()
    assert trio.current_time() == about(seconds)


async def test_a_silent_server_gains_nothing_from_the_traffic_of_others(core, autojump_clock):
    core.links = [idle, *[receiving] * 5]
    assert await core.ask(0, StatusQuery(), 2) is None
    assert trio.current_time() == about(2)


@pytest.mark.parametrize(("slow", "seconds"), [(1, 2), (2, 4.5)])
async def test_a_server_is_late_only_in_comparison(core, nursery, autojump_clock, slow, seconds):
    nursery.start_soon(reply_every, core, 1.5, slow)
    for server in range(slow):
        assert await core.ask(server, StatusQuery(), 2)
    assert await core.ask(0, StatusQuery(), 2) is None
    assert trio.current_time() - 1.5 * slow == about(seconds)


async def test_a_timeout_bounds_each_request(core, nursery, autojump_clock):
    nursery.start_soon(reply_every, core, 1.5, 4)
    with move_on_if_stalled(2):
        while True:
            await request(core)
    assert trio.current_time() == about(4 * 1.5 + 2)
    assert not core._links.timeouts


async def test_a_job_times_only_its_oldest_operation(core, autojump_clock):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reply_every, core, 1.5, 4)
        for _ in range(5):
            nursery.start_soon(request, core)
            await trio.sleep(0.01)
        assert await time_of_stall(core) == about(4 * 1.5 + 2)
        nursery.cancel_scope.cancel()


def test_the_round_trip_is_known_during_the_handshake(bench):
    reactor = Reactor(Mock(), bench.cluster.client_tls(None), bench.cluster.peers)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        reactor.dial(Peer("server", 3), *listener.getsockname())
        with listener.accept()[0]:
            traffic = reactor.traffic()[3]
    reactor.close()
    assert traffic.round_trip_s > 0
    assert (traffic.acknowledged, traffic.received) == (1, 0)  # The SYN counts as a byte.
