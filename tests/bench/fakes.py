"""Run jobs without a cluster, on a target that is a plain directory, or once on real cells."""

from contextlib import contextmanager
from unittest.mock import Mock

from msgspec import structs

from qunfs.bench.cells.pool import Pool
from qunfs.bench.cells.target import Access, Strike, Target
from qunfs.bench.measure.meter import Meter
from qunfs.bench.measure.scheduler import Plan, Scheduler
from qunfs.bench.rows import Cell, Facts, Kind, Origin

ORIGIN = Origin("qunfs bench", "", frozendict(), frozendict())
PLAIN = Cell(kind=Kind.DIRECTORY)


class FakeTarget(Target):
    """A target whose mounts are all the directory ``root``.  ``mounts`` lists the count and options of each block."""

    def __init__(self, directory, cell=PLAIN):
        self.cell = cell
        self.scratch = directory / "scratch"
        self.root = directory / "root"
        self.mounts = []
        for path in (self.scratch, self.root):
            path.mkdir(parents=True, exist_ok=True)

    @contextmanager
    def mounted(self, count=0, options=""):
        self.mounts.append((count or self.cell.mounts, options))
        yield [self.root] * (count or self.cell.mounts)

    def found(self, silent):
        return structs.replace(self.cell, copy=0), Facts(struck=tuple(sorted(silent)))


def run_once(job, target):
    """Do one run without a fault, and return the figures of the job's own case by part.  "" is the whole run."""
    job.check()
    meter = Meter(job.case, target, Strike(), list, Mock())
    with job.start(target) as run:
        run(meter)
    return {part: figures for case, part, figures in meter.results() if case == job.case}


def pool_in(place, **access):
    """Return a silent pool of real cells."""
    return Pool(Access(place, **access), Mock(), Mock())


def measured(jobs, cells, place, plan=None, **access):
    """Run jobs on real cells, and return the scheduler, which has the ``rows``."""
    scheduler = Scheduler(ORIGIN, plan or Plan(), Access(place, **access), Mock())
    scheduler.measure([(jobs, cells)])
    return scheduler
