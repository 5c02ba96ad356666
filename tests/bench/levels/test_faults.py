"""When a fault counts as having struck in time."""

import threading
from itertools import count
from unittest.mock import Mock

import pytest

from qunfs.bench.levels.faults import FaultInjector

pytestmark = pytest.mark.quick


def test_the_moment_of_a_fault_is_on_the_clock_of_its_run(tmp_path, monkeypatch):
    system = Mock(scratch=tmp_path)
    served = count()
    struck = threading.Event()
    system.cluster.quorums = Mock(b=0, t=1)
    system.clocks.now = lambda: 7.0
    servers = Mock(dead=set(), ask=lambda: [{"method": next(served)}] * 4)
    monkeypatch.setattr(FaultInjector, "_strike", lambda *_: struck.set())

    def measure(strike):
        with strike():
            assert struck.wait(60)
        return {"runs": [{"seconds": 0.001, "latency_us": {"max": 1}}]}

    assert FaultInjector(system, servers).trial("dead", measure)["struck_after_s"] == 0


def test_a_liar_and_a_crash_strike_different_servers(tmp_path, monkeypatch):
    system = Mock(scratch=tmp_path)
    killed = []
    system.cluster.quorums = Mock(b=1, t=3)
    faults = FaultInjector(system, Mock(dead=set(), ask=list))
    monkeypatch.setattr(faults, "_restart", restart := Mock())
    monkeypatch.setattr(faults, "_signal", lambda servers, _: killed.extend(servers))
    with faults.sustained("lying+dead") as about:
        assert (tmp_path / "lying").exists()
    assert (restart.call_args.args, killed, about["struck"]) == (([1],), [2, 3], [1, 2, 3])
    system.cluster.quorums = Mock(b=1, t=1)
    assert faults.among(["lying+dead"]) == []
