"""Rounds, passes and retries, on targets without servers."""

from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

import pytest
from msgspec import structs

from qunfs.bench.cells.target import FaultHadNoEffect, Needs, Strike
from qunfs.bench.measure import scheduler, usage
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.scheduler import SLICES_MIN, Plan
from qunfs.bench.rows import Case, Cell, Fault
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import PLAIN, FakeTarget, measured

HEALTHY = Cell(b=1, t=1)
DEAD = structs.replace(HEALTHY, fault=Fault.DEAD)


@pytest.fixture(autouse=True)
def world(monkeypatch, tmp_path):
    """The scripted outcomes of the next faults and shares of other programs, and the cells that were struck."""
    world = {"strikes": [], "foreign": [], "faulted": []}

    class Scripted(FakeTarget):
        @contextmanager
        def faulted(self, *, strikes_during):
            world["faulted"].append(self.cell)
            after_s = world["strikes"].pop(0) if world["strikes"] else 0
            yield Strike(struck_after_s=after_s)
            if after_s is None:
                raise FaultHadNoEffect("missed")

    class FakePool(ExitStack):
        def target(self, cell, _):
            return Scripted(tmp_path, cell)

        def pids(self):
            return []

    class Machine:
        def __init__(self, _):
            pass

        def lost_since(self, _):
            return (world["foreign"].pop(0) if world["foreign"] else 0), 0

    monkeypatch.setattr(scheduler, "Pool", lambda *_: FakePool())
    monkeypatch.setattr(usage, "Machine", Machine)
    return world


@dataclass
class Second(Job):
    case = Case(workload="second", operation="")
    ran: list = field(default_factory=list)

    def run(self, target, meter):
        self.ran.append(target.cell)
        with meter.timed() as timed:
            timed.seconds = 1


@dataclass
class Sliced(Job):
    case = Case(workload="sliced", operation="")
    is_sliced = True
    clients: int = 1

    @property
    def needs(self):
        return Needs(clients=self.clients)

    def run(self, target, meter):
        meter.slice(10, 0.5)


def test_cells_take_turns_in_both_directions_and_a_directory_begins():
    rows = measured([job := Second()], [HEALTHY, DEAD, PLAIN], None, Plan(rounds=2)).rows
    assert job.ran == [PLAIN, HEALTHY, DEAD, DEAD, HEALTHY, PLAIN]
    assert [row.round for row in rows] == [1, 1, 1, 2, 2, 2]


@pytest.mark.parametrize(("foreign", "runs", "kept"), [([0.5, 0.01], 2, 0.01), ([0.5, 0.2, 0.3], 3, 0.2)])
def test_the_least_disturbed_attempt_is_kept(world, foreign, runs, kept):
    world["foreign"] += foreign
    (row,) = measured([job := Second()], [HEALTHY], None, Plan(attempts=3)).rows
    assert (len(job.ran), row.figures.foreign_cpu, row.figures.disturbed) == (runs, kept, kept > 0.05)


@pytest.mark.parametrize(("strikes", "kept"), [([None, 0.6, 0.1], [0.1]), ([None, 0.6, None], [])])
def test_a_run_that_its_fault_missed_is_tried_again_and_then_named(world, strikes, kept):
    world["strikes"] += strikes
    done = measured([Second()], [DEAD], None)
    assert ([row.figures.struck_after_s for row in done.rows], len(done.missed)) == (kept, 1 - len(kept))


def test_slices_under_a_fault_run_beside_a_healthy_copy(world):
    rows = measured([Sliced()], [HEALTHY, DEAD], None).rows
    assert world["faulted"] == [structs.replace(HEALTHY, copy=1), DEAD]
    assert len(rows) == len({(row.round, row.cell) for row in rows}) == 2 * SLICES_MIN
    assert {(row.cell, row.is_slice, row.figures.ops_per_s) for row in rows} == {(HEALTHY, True, 20), (DEAD, True, 20)}


def test_each_cluster_of_a_pass_is_struck_once(world):
    measured([Sliced(), Sliced(2)], [DEAD, structs.replace(DEAD, also="nocto")], None)
    assert [cell.fault for cell in world["faulted"]] == [Fault.DEAD] * 2


def test_an_error_names_its_run():
    class Failing(Second):
        def run(self, target, meter):
            raise FileNotFoundError

    with pytest.raises(LocalError, match=DEAD.name):
        measured([Failing()], [DEAD], None)


def test_slices_are_cut_down_to_the_time_limit():
    rows = measured([Sliced()], [HEALTHY, DEAD], None, Plan(slices_s=3600, seconds_max=0)).rows
    assert len(rows) == 2 * SLICES_MIN
