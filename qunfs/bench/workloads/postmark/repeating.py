"""A small PostMark runs again and again, to show how much a command slows other work down."""

import time
from collections.abc import Callable, Sequence
from statistics import fmean
from typing import Final, NamedTuple

from qunfs.bench.system import System
from qunfs.bench.workloads.postmark import postmark, postmark_trace
from qunfs.bench.workloads.postmark.mounted import check

_TRANSACTIONS_PER_FILE: Final = 3


class Span(NamedTuple):
    """Something has lasted from one time of the monotonic clock to another."""

    began: float
    ended: float

    @property
    def seconds(self) -> float:
        return self.ended - self.began


def repeated(
    system: System, goes_on: Callable[[int], bool], watch: Callable[[], None] = lambda: None, transactions: int = 900
) -> list[Span]:
    """Run PostMark on the system's mount while ``goes_on`` says so, which gets the number of runs so far.

    ``watch`` is called several times a second, and may raise.  Raises LocalError if PostMark gets an error.
    """
    directory, runs = system.mountpoint / "postmark", list[Span]()
    size = (transactions // _TRANSACTIONS_PER_FILE, transactions)
    directory.mkdir(exist_ok=True)
    while goes_on(len(runs)):
        began = time.monotonic()
        result = postmark.run(directory, system.scratch, *size, lambda _: watch())
        runs.append(Span(began, time.monotonic()))
        check(result, postmark_trace.counts(*size))
    return runs


def speed_against(runs: Sequence[Span], alone: Sequence[Span]) -> float:
    """Return the speed of some runs as a share of the speed of those that ran alone."""
    return fmean(run.seconds for run in alone) / fmean(run.seconds for run in runs)
