"""A client judges how far away its replicas are by its fastest query."""

from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from qunfs.client.driver import client as driver

pytestmark = pytest.mark.full


@pytest.fixture
def after_query(monkeypatch):
    now = [100.0]
    counters = Counter()
    monkeypatch.setattr(driver, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(driver.ClientNetworkDriver, "__init__", lambda *_: None)
    monkeypatch.setattr(driver.QuClient, "_machine", lambda *_, **__: Mock())
    monkeypatch.setattr(driver.QuClient, "_use_limits", lambda _: None)
    cluster = SimpleNamespace(client=lambda _: SimpleNamespace(index=1), quorums=None, limits=None, n=6)
    client = driver.QuClient(cluster, None, None)
    client._client = SimpleNamespace(counters=counters, submit_query=lambda *_: 1)

    async def after(seconds, *, is_local=False):
        async def finish(_ticket):
            now[0] += seconds
            counters["queries answered here"] += is_local

        client._finish = finish
        await client.query(object())
        return client.fastest_query_s()

    return after


async def test_load_does_not_count_as_distance(after_query):
    assert [await after_query(seconds) for seconds in (4, 1, *[8] * 40)] == [4, 1, *[1] * 40]


async def test_answers_from_copies_do_not_count(after_query):
    await after_query(4)
    assert await after_query(0, is_local=True) == 4


async def test_a_client_may_move_away(after_query):
    await after_query(1)
    assert [await after_query(seconds) for seconds in (driver._FASTEST_KEPT_S + 1, 4)][-1] == 4
