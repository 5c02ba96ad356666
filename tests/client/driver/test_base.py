"""A server that accepts calls and hangs up again costs its clients no more than one that cannot be reached."""

import math
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from qunfs.client.driver import base as driver
from qunfs.client.driver.base import REDIAL_FIRST_S, REDIAL_MAX_S
from qunfs.client.driver.client import QuClient
from qunfs.net.tls import Peer
from qunfs.objects import REGISTRY
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.protocol_numbers import PROTOCOL

pytestmark = pytest.mark.full


@pytest.fixture
def client(bench: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A client whose clock stands still and whose calls go nowhere."""
    monkeypatch.setattr(driver.time, "monotonic", Mock(return_value=1000.0))

    async def make() -> QuClient:
        return QuClient(bench.cluster, None, REGISTRY)

    made = trio.run(make)
    monkeypatch.setattr(made, "_dial", Mock())
    yield made
    made.close()


def connection() -> Any:
    remote = {"local": False, "shares_processors": False}
    return Mock(peer=Peer("server", 0), fileno=lambda: 0, bytes_in=0, bytes_out=0, protocol=PROTOCOL, **remote)


def pass_time(seconds: float) -> None:
    driver.time.monotonic.return_value += seconds  # type: ignore[attr-defined]


def test_who_hangs_up_at_once_is_called_less_and_less_often(client: Any) -> None:
    waits = []
    for _ in range(10):
        there = connection()
        client.on_connected(there)
        client.on_closed(there, "lost")
        at = client._redial.next_due()
        waits.append(at - driver.time.monotonic())
        pass_time(waits[-1])
        client._run_timers()
    assert waits[0] == pytest.approx(REDIAL_FIRST_S)
    assert waits[-1] == pytest.approx(REDIAL_MAX_S)


def test_who_was_there_for_a_while_is_called_again_at_once(client: Any) -> None:
    for _ in range(10):
        there = connection()
        client.on_connected(there)
        pass_time(60.0)
        client.on_closed(there, "lost")
        at = client._redial.next_due()
        assert at - driver.time.monotonic() == pytest.approx(REDIAL_FIRST_S)
        pass_time(REDIAL_MAX_S)
        client._run_timers()


def test_nothing_is_due_for_a_server_that_is_connected(client: Any) -> None:
    """However long it stays: the pump sleeps until the next call is due."""
    there = connection()
    client.on_connected(there)
    client.on_closed(there, "lost")
    pass_time(REDIAL_MAX_S)
    client._run_timers()
    client.on_connected(connection())
    assert client._redial.next_due() == math.inf


def test_the_next_call_is_on_time_whoever_has_noticed_the_loss(client: Any) -> None:
    async def slept() -> float:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client._sleep_until_due)
            await trio.testing.wait_all_tasks_blocked()
            client.on_dial_failed(Peer("server", 0), "refused")
            assert client.take_replies()
        return trio.current_time()

    assert trio.run(slept, clock=trio.testing.MockClock(autojump_threshold=0.01)) == pytest.approx(REDIAL_FIRST_S)


@pytest.mark.parametrize(
    ("waiting", "answered", "is_read", "goes_on"),
    [(1, [], True, True), (1, [0], True, False), (2, [0], False, False)],
    ids=["the task waits on", "the task is woken", "several tasks wait"],
)
def test_replies_need_trio_only_for_the_tasks(
    client: Any, monkeypatch: pytest.MonkeyPatch, waiting: int, answered: list[int], is_read: bool, goes_on: bool
) -> None:
    take_output = Mock(return_value=([], [Completion(ticket, b"", None) for ticket in answered]))
    with monkeypatch.context() as patch:
        patch.setattr(client, "_client", Mock(take_output=take_output, next_tick=lambda: None, overdue=lambda _: []))
        patch.setattr(client, "_waiters", {ticket: driver._Waiter() for ticket in range(waiting)})
        assert client.take_replies() == goes_on
    assert take_output.called == is_read
