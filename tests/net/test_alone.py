"""A task that is alone with its operation waits in the reactor, and not beyond what the client is to do next."""

from types import SimpleNamespace

import pytest
import trio

from qunfs.driver import base as driver
from qunfs.driver import busy_polling
from qunfs.driver.base import _ALONE_MAX_S, _Waiter
from qunfs.driver.client import QuClient


@pytest.mark.parametrize(
    ("due", "waited"),
    [(None, _ALONE_MAX_S), (100.0 + _ALONE_MAX_S / 4, _ALONE_MAX_S / 4), (101.0, _ALONE_MAX_S)],
    ids=["nothing to do", "a pause ends", "a probe is due later"],
)
def test_it_waits_until_something_is_due(monkeypatch: pytest.MonkeyPatch, due: float | None, waited: float) -> None:
    now = [100.0]
    slept: list[float] = []

    def poll(_ready: object, left: float, _awake: float) -> list[tuple[int, int]]:
        slept.append(left)
        now[0] += left
        return []

    monkeypatch.setattr(driver, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(busy_polling, "poll", poll)
    client = QuClient.__new__(QuClient)
    client.__dict__ |= {
        "_client": SimpleNamespace(next_tick=lambda: due, take_output=lambda: ([], [])),
        "_reactor": SimpleNamespace(poll=lambda _: None),
        "_connections": {},
        "_asked_last": -1,
        "_polls": {None: None},
        "_yield_fd": None,
        "_has_processor": True,
        "_fastest_s": 0.0,
    }
    client._wait_alone(_Waiter())
    assert slept == [pytest.approx(waited)]


@pytest.mark.parametrize(("fastest_s", "stays_awake"), [(0.0003, True), (0.002, False)])
def test_it_sleeps_at_once_if_the_replicas_are_far(fastest_s: float, stays_awake: bool) -> None:
    client = QuClient.__new__(QuClient)
    client.__dict__ |= {"_has_processor": True, "_fastest_s": fastest_s}
    assert client._may_stay_awake() == stays_awake


@pytest.mark.parametrize("is_sibling_awaited", [False, True])
async def test_it_does_not_hold_up_the_replies_for_its_sibling(is_sibling_awaited: bool) -> None:
    """A prefetch of names would keep a reader from getting its block."""
    one, other, blocked = QuClient.__new__(QuClient), QuClient.__new__(QuClient), []
    other._waiters = {1: _Waiter()} if is_sibling_awaited else {}
    one.__dict__ |= {"_waiters": {}, "_is_closed": False, "_delays_sending": False, "_runnable": ()}
    one.__dict__ |= {"_after_activity": bool, "_wake_pump": bool, "_wait_alone": blocked.append}
    one._client = SimpleNamespace(cancel=lambda *_: None)
    one.run_beside(other)
    with trio.move_on_after(0):
        await one._finish(1)
    assert bool(blocked) != is_sibling_awaited
