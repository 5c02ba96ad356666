"""Schedule the runs of each workload and fault, alternating between clusters that tolerate different fault counts.

Alternating keeps drift in the machine's speed from being mistaken for the cost of such a *fault level*.

:func:`qunfs.bench.harness.rounds.in_rounds` is the simpler scheduler, whose rounds are all alike and complete.  Here a
round may lack a run, the rounds may end early, and the caller gets the results after each.
"""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import Final

from qunfs.bench.harness.result_format import HEALTHY, Figures
from qunfs.bench.harness.rounds import blamed_on, over_rounds
from qunfs.bench.harness.runs import OnProgress, Timing, undisturbed
from qunfs.bench.levels import trials
from qunfs.bench.levels.faults import FaultHadNoEffect, FaultInjector
from qunfs.bench.workloads.counters.counter import Load
from qunfs.bench.workloads.postmark.postmark import find_program
from qunfs.host.fuse_checks import require_fuse
from qunfs.protocol.model.errors import LocalError

Trial = Callable[[FaultInjector, str], Figures]
"""A function that measures one run on a cluster with the named fault, and returns the result record."""


@dataclass(frozen=True, slots=True)
class FaultRunPlan:
    """Durations and workload sizes for the comparison of fault levels."""

    timing: Timing
    """Timing of the counter benchmark.  Its ``repeat`` also sets the number of rounds of these longer runs."""
    postmark: tuple[int, int]
    """Numbers of PostMark files and transactions."""
    clients: Sequence[int] = (1, 16)
    seconds_per_level: float = math.inf
    """Time budget of the whole comparison, in seconds for each cluster (fault level) that is compared."""
    short_turns_s: float = 0.0
    """Seconds of time slices (:mod:`interleaved_comparison`) for each cluster and fault, including healthy."""
    paper_s: float = 12.0
    """Roughly the seconds that the Q/U paper's benchmarks take at each level."""


QUICK: Final = FaultRunPlan(
    Timing(0.5, 0.1, repeat=1, attempts=1), postmark=(50, 150), seconds_per_level=60.0, short_turns_s=18.0
)
FULL: Final = FaultRunPlan(
    Timing(3.0, 0.7, repeat=3, attempts=2), postmark=(500, 2000), short_turns_s=60.0, paper_s=400.0
)


def why_no_postmark() -> str | None:
    """Return the reason why PostMark cannot run on this machine, or None if it can."""
    try:
        require_fuse()
        find_program()
    except LocalError as error:
        return str(error)
    return None


def trials_of(plan: FaultRunPlan, on_progress: OnProgress, *, with_postmark: bool = True) -> dict[str, Trial]:
    """Return the benchmarks that fill the table of fault levels, keyed by display name."""
    named: dict[str, Trial] = {}
    if with_postmark:
        named["PostMark"] = partial(trials.postmark, size=plan.postmark, on_progress=on_progress)
    for count in plan.clients:
        named[f"counters, {count} at once"] = partial(
            trials.counters, load=Load(count), timing=plan.timing, on_progress=on_progress
        )
    return named


def rounds(
    levels: Sequence[FaultInjector],
    faults: Sequence[str],
    named: dict[str, Trial],
    timing: Timing,
    step: OnProgress,
    until: float = math.inf,
    on_miss: OnProgress | None = None,
    *,
    by_level: bool = False,
) -> Iterator[list[Figures]]:
    """Run every benchmark on every cluster under every fault, and yield the merged results so far after each round.

    ``levels`` has one cluster per fault level, and alternate rounds reverse their order.  Do not start another round if
    it would probably end after the monotonic time ``until``.  With ``by_level``, run all of a cluster's faults
    consecutively, which makes them easier to compare with its healthy run.

    If a fault fails to affect a run and ``on_miss`` is given, pass it the run's name and skip the run.  Otherwise a
    failure raises LocalError naming the run.
    """
    cells: dict[tuple[str, str, FaultInjector], list[list[Figures]]] = {
        (name, fault, level): [] for name in named for fault in faults for level in levels if level.among([fault])
    }
    for number in range(1, timing.repeat + 1):
        began = time.monotonic()
        order = levels if number % 2 else levels[::-1]
        if by_level:
            pairs = [(fault, level) for level in order for fault in faults]
        else:
            pairs = [(fault, level) for fault in faults for level in order]
        for name, (fault, level) in product(named, pairs):
            if (name, fault, level) not in cells:
                continue
            what = f"round {number}, {name}, {level.name}"
            if list(faults) != [HEALTHY]:
                what += f", {fault}"
            step(what)
            with blamed_on(what):
                try:
                    record = undisturbed(partial(named[name], level, fault), timing.attempts, step)
                except FaultHadNoEffect:
                    if on_miss is None:
                        raise
                    on_miss(what)
                else:
                    cells[name, fault, level].append([record])
        seconds = time.monotonic() - began
        yield [record for done in cells.values() for record in over_rounds(done)]
        if time.monotonic() + seconds > until:
            return
