"""Run a small PostMark repeatedly, to measure how much an administrative command slows down other work."""

import time
from collections.abc import Callable, Sequence
from statistics import fmean
from typing import Final, NamedTuple

from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.system import System
from qunfs.bench.workloads.postmark import postmark, postmark_trace
from qunfs.bench.workloads.postmark.mounted import check

_TRANSACTIONS_PER_FILE: Final = 3


class Span(NamedTuple):
    """A time interval on the monotonic clock."""

    began: float
    ended: float

    @property
    def seconds(self) -> float:
        return self.ended - self.began


def repeated(
    system: System, goes_on: Callable[[int], bool], watch: Callable[[], None] = lambda: None, transactions: int = 900
) -> list[Span]:
    """Run PostMark on the system's mount while ``goes_on(runs_so_far)`` is true, and return each run's interval.

    ``watch`` is called several times a second, and may raise.  Raises LocalError if PostMark reports an error.
    """
    directory = system.mountpoint / "postmark"
    runs = list[Span]()
    size = (transactions // _TRANSACTIONS_PER_FILE, transactions)
    directory.mkdir(exist_ok=True)
    while goes_on(len(runs)):
        with checked_run(directory, stores_all=True):
            began = time.monotonic()
            result = postmark.run(directory, system.scratch, *size, lambda _: watch())
            runs.append(Span(began, time.monotonic()))
            check(result, postmark_trace.counts(*size))
    return runs


def speed_against(runs: Sequence[Span], alone: Sequence[Span]) -> float:
    """Return the mean speed of ``runs`` as a fraction of the mean speed of the baseline runs ``alone``."""
    return fmean(run.seconds for run in alone) / fmean(run.seconds for run in runs)
