"""The client program: its loops in this process, and its errors as the parent sees them."""

import math
import os
import resource
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from qunfs.bench.cells.target import Strike
from qunfs.bench.measure import client_loop
from qunfs.bench.measure.client_loop import Load, Order, connected, run_loops
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import FakeTarget


@pytest.fixture(autouse=True)
def children_find_the_tests(monkeypatch, request):
    monkeypatch.setenv("PYTHONPATH", str(request.config.rootpath), prepend=os.pathsep)


class Counting:
    calls = 0

    async def call(self):
        self.calls += 1

    def statistics(self):
        return {"round_trips": 2 * self.calls}

    def waiting(self, seconds):
        return "server 3 is silent"


@asynccontextmanager
async def counting(loops):
    client = Counting()
    yield Load({"calls": [client.call] * loops}, [client])


async def refuse(load):
    raise LocalError("no such counter")


async def die(load):
    os._exit(3)


def without_waits(load, order, until):
    return trio.run(run_loops, load, order, until, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize("until", [0, math.inf])
def test_a_stuck_operation_fails_the_run_with_what_it_waits_for(until):
    with pytest.raises(LocalError, match="server 3 is silent"):
        without_waits(Load([trio.sleep_forever], [Counting()]), Order(), until)


def test_a_cut_operation_is_overdue_and_not_completed():
    report = without_waits(Load([trio.sleep_forever, Counting().call]), Order(cuts=True), 0)
    assert (len(report.latencies_ns), len(report.overdue_ns), report.counters) == (1, 1, None)


def test_too_few_descriptors_are_refused(monkeypatch):
    monkeypatch.setattr(client_loop, "raise_descriptor_limit", Mock())
    monkeypatch.setattr(resource, "getrlimit", lambda _: (100, 100))
    with pytest.raises(LocalError, match="132"):
        trio.run(connected(Mock(), ["name"] * 10, 6).__aenter__)


@pytest.mark.long
def test_a_run_counts_all_processes_but_not_the_warm_up(tmp_path):
    meter = Meter(Case(workload="w", operation="o"), FakeTarget(tmp_path), Strike(), list, Mock())
    with client_processes([partial(counting, 1), partial(counting, 2)], tmp_path) as clients:
        _, reports = clients.run(meter, Order(count=5, loops="calls"), warm_up=60)
    ((_, _, figures),) = meter.results()
    assert [len(report.latencies_ns) for report in reports] == [5, 10]
    assert (figures.operations, figures.round_trips_per_op, clients.done) == (15, 2, 30)


@pytest.mark.long
@pytest.mark.parametrize(("function", "cause"), [(refuse, "no such counter"), (die, "exited")])
def test_a_failed_process_is_one_error(tmp_path, function, cause):
    with (
        client_processes([partial(counting, 1)], tmp_path) as clients,
        pytest.raises(LocalError, match=cause),
    ):
        clients.ask(function)
