"""The interface between a workload and the scheduler."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import ClassVar

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case, Cell, Kind

type Run = Callable[[Meter], object]


class RunLeftOut(Exception):
    """Raised by a run whose failure is only reported.  The job does not run on that cell again."""


class Job:
    """A workload.  Subclasses are dataclasses, whose fields ``compare --job NAME:FIELD=VALUE,...`` can set."""

    kinds: ClassVar[frozenset[Kind]] = frozenset(Kind) - {Kind.PBFT}
    """The kinds of cell on which it can run."""
    shows_stall: ClassVar[bool] = False
    """True if a fault should strike during the run.  Otherwise it strikes before."""
    is_sliced: ClassVar[bool] = False
    """True if a run takes only tens of milliseconds.  There are then many rounds, and nothing but the speed is kept."""

    @property
    def case(self) -> Case:
        """What the job measures."""
        raise NotImplementedError

    @property
    def needs(self) -> Needs:
        """What the job needs of a temporary cluster."""
        return Needs()

    def suits(self, cell: Cell) -> bool:
        """Return whether the job can run on a cell."""
        return cell.kind in self.kinds

    def check(self) -> None:
        """Raise LocalError if the job cannot run on this machine, before any time is spent."""

    def start(self, target: Target) -> AbstractContextManager[Run]:
        """Set up what all rounds on a target share, and yield the function for one run.

        Other jobs and faults use the cluster between two runs, unless the job is sliced.
        """
        return nullcontext(partial(self.run, target))

    def run(self, target: Target, meter: Meter) -> None:
        """Do one run, timed by ``meter``, and check its result.  Raises LocalError or OSError."""
        raise NotImplementedError
