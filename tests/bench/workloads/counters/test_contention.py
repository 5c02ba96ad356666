"""The contention benchmark's cluster, and its choice among repeated attempts."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from qunfs.bench.harness.replicas import observed
from qunfs.bench.harness.runs import Timing, loops
from qunfs.bench.workloads.counters import contention


def test_the_latencies_are_those_of_the_least_disturbed_attempt(monkeypatch):
    def attempt(foreign_cpu, latency_ns):
        reports = SimpleNamespace(each_ns=[[latency_ns]], overdue_ns=[[]], latencies_ns=[latency_ns])
        return {"foreign_cpu": foreign_cpu, "disturbed": True}, reports

    attempts = iter([attempt(0.3, 3), attempt(0.1, 1), attempt(0.2, 2)])
    monkeypatch.setattr(contention, "tasks_of", lambda *_: [])
    monkeypatch.setattr(contention, "client_processes", lambda *_: nullcontext())
    monkeypatch.setattr(contention, "loops", lambda *_: next(attempts))
    system = SimpleNamespace(scratch=None)
    timing = SimpleNamespace(attempts=3)
    figures, latencies = contention._cell(system, None, "increment", 0, timing, print)
    assert (figures["foreign_cpu"], latencies) == (0.1, [1])


@pytest.mark.long
def test_contenders_retry_without_the_queue_as_in_the_paper(tmp_path, monkeypatch):
    def recorded(*arguments):
        figures, reports = loops(*arguments)
        counters.update(reports.counters)
        return figures, reports

    counters = {}
    monkeypatch.setattr(contention, "loops", recorded)
    with contention.temporary_cluster(1, "async", tmp_path, print) as system, observed(system) as servers:
        while not counters.get("retries"):
            contention.measure(system, servers, "increment", Timing(1.0, 0.0, attempts=1), print, [4])
    assert not counters.get("waits in queue")
