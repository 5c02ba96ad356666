"""A task that is alone with its operation waits in the reactor, and not beyond what the client is to do next."""

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from qunfs.client.driver import base as driver
from qunfs.client.driver import busy_polling
from qunfs.client.driver.base import _ALONE_MAX_S, _Waiter
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.timeouts import LinkMonitor
from qunfs.fuse_client.concurrent_jobs import run_concurrently
from qunfs.fuse_client.prefetch import DirectoryPrefetcher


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


@pytest.mark.full
@pytest.mark.parametrize("how", ["alone", "together", "in the background"])
async def test_only_a_task_that_works_alone_blocks_trio(how: str, nursery: trio.Nursery) -> None:
    """Otherwise the first of several queries would be answered before the second is sent."""
    client = QuClient.__new__(QuClient)
    blocked = []
    client.__dict__ |= {"_waiters": {}, "_is_closed": False, "_delays_sending": False, "_runnable": ()}
    client.__dict__ |= {"_after_activity": bool, "_wake_pump": bool, "_wait_alone": blocked.append}
    client._client, client._links = SimpleNamespace(cancel=lambda *_: None), LinkMonitor()

    async def ask() -> None:
        with trio.move_on_after(0):
            await client._finish(1)

    if how == "in the background":
        ahead = DirectoryPrefetcher(None, SimpleNamespace(inodes=SimpleNamespace(now=None)), None)
        nursery.start_soon(ahead.run)
        await trio.testing.wait_all_tasks_blocked()
        assert ahead.start(ask)
        await trio.testing.wait_all_tasks_blocked()
    else:
        await run_concurrently(ask, *[trio.lowlevel.checkpoint] * (how == "together"))
    assert bool(blocked) == (how == "alone")
