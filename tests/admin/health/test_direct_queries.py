"""How long status waits for one server, in simulated time."""

import math
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.admin.health import direct_queries
from qunfs.client.driver import timeouts
from qunfs.net.tcp import Traffic
from qunfs.net.tls import Peer


@pytest.mark.parametrize(
    ("round_trip_s", "connects", "replies", "ends"),
    [
        pytest.param(1.2, 3.6, 4.8, 4.8, id="far"),
        pytest.param(0.001, math.inf, math.inf, 3, id="stopped"),
        pytest.param(99, math.inf, math.inf, 6, id="liar"),
        pytest.param(99, 5.8, math.inf, 6, id="liar-connects"),
    ],
)
def test_a_far_server_may_borrow_time_for_its_handshake(tmp_path, monkeypatch, round_trip_s, connects, replies, ends):
    now, connection = 0.0, Mock(peer=Peer("server", 0))
    batch = direct_queries.RequestBatch([b"request"], lambda _, reply: reply, 3)

    def poll(_seconds):
        nonlocal now
        now = round(now + 0.1, 1)
        if now == connects:
            batch.on_connected(connection)
        if now == replies:
            batch.on_frames([(connection, b"reply")])

    for module in (direct_queries, timeouts):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now, time=lambda: now))
    reactor = Mock(poll=poll, traffic=lambda: {0: Traffic(round_trip_s)})
    monkeypatch.setattr(direct_queries, "Reactor", lambda *_: reactor)
    batch.run(cluster.create(tmp_path / "c", b=1), None, [0], to_blocks=False)
    assert (now, bool(batch.replies[0])) == (pytest.approx(ends, abs=0.15), replies == ends)
