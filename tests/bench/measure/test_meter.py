"""Parts and wholes, on a target with a manual clock and made-up counters."""

from unittest.mock import Mock

import pytest

from qunfs.bench.cells.target import Strike
from qunfs.bench.measure.meter import Meter, latency_of
from qunfs.bench.rows import Case
from tests.bench.fakes import FakeTarget


class Counting(FakeTarget):
    servers = Mock(n=2, q=2)
    frames = 0

    def server_pids(self):
        return [0, 0]

    def statuses(self):
        self.frames += 1
        return [{"frames": self.frames}, None]


@pytest.fixture
def target(tmp_path, monkeypatch):
    target = Counting(tmp_path)
    target.seconds = 0.0
    monkeypatch.setattr("qunfs.bench.measure.meter.time", Mock(monotonic=lambda: target.seconds))
    return target


def meter_of(target):
    return Meter(Case(workload="w", operation="o"), target, Strike(), list, Mock())


def test_a_whole_is_the_sum_of_the_parts_that_count(target):
    meter = meter_of(target)
    for part, seconds in {"a": 1, "b": 3, "aside": 50}.items():
        with meter.timed(part) as timed:
            timed.operations, timed.is_in_whole = 10, part != "aside"
            target.seconds += seconds
            target.frames += 10 * seconds
    found = [(part, one.ops_per_s, one.requests_per_op) for _, part, one in meter.results()]
    assert found == [("", 5, 2), ("a", 10, 1), ("b", 3.3333, 3), ("aside", 0.2, 50)]
    assert meter.silent == {1}


def test_what_was_not_measured_is_no_zero(target, tmp_path):
    for place, operations in ((FakeTarget(tmp_path), 10), (target, 0)):
        meter = meter_of(place)
        with meter.timed() as timed:
            timed.operations = operations
        ((*_, one),) = meter.results()
        assert {one.round_trips_per_op, one.server_cpu_us_per_op, one.fsyncs_per_op, one.wire_bytes_per_op} == {None}


def test_percentiles_are_those_of_the_nearest_rank():
    latency = latency_of(range(1000, 101_000, 1000))
    assert (latency.p50, latency.p99, latency.p999, latency.mean) == (50, 99, 100, 50.5)
