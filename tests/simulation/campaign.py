"""Seeds for as long as one likes: workloads, configurations and modes in turn, each counted for itself."""

import itertools
import math
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from random import Random
from typing import Final

from tests.simulation.runner import Outcome, Workers, options
from tests.simulation.tally import PATHS, Tally, markdown
from tests.simulation.world import Plan

FAULTS: Final = ((1, None), (2, None), (1, 2))
"""b and t of each configuration that is always tested."""
B_MAX: Final = 5
GENERAL: Final = ("ledgers", "files")
"""Workloads with faults of all kinds."""
MODES: Final = ("safety", "liveness")
_CONFIGURATIONS: Final = {(1, None): 3, (2, None): 2, (1, 2): 1, (3, None): 1, (4, None): 1, (B_MAX, None): 1}
DAMAGE: Final = ("damage", "damage-leases", "damage-burials", "damage-distant", "damage-idle", "damage-clocks")
_WORKLOADS: Final = {
    "ledgers": 10,
    "files": 7,
    "receipts": 4,
    "crowd": 4,
    "disks": 9,
    "burials": 4,
    "delegations": 4,
    "read-leases": 4,
    "snapshots": 1,
    "siege": 1,
    "locks": 1,
    "outages": 1,
    "clocks": 1,
    "resizes": 1,
    "mirrors": 1,
    "volumes": 1,
    "transfers": 1,
    "boots": 1,
    "distant": 1,
    **dict.fromkeys(DAMAGE, 1),
}
"""Both with their shares of the seeds: a siege takes as long as some twenty other runs."""
JUDGED_FROM: Final = sum(_WORKLOADS.values()) * sum(_CONFIGURATIONS.values()) * len(MODES)
"""So many runs include every kind, and every lie must have taken effect.  In fewer it may not, by chance."""
SHOWN_EVERY_S: Final = 5.0


def in_turn(first: int, b_max: int = B_MAX, workload: str | None = None) -> Iterator[Plan]:
    """A plan for each seed from the first on, without end: all configurations and modes of one workload or of all."""
    chosen = {plan: share for plan, share in _kinds().items() if workload in (None, plan.workload)}
    kinds = [plan for plan, share in chosen.items() if plan.b <= b_max for _ in range(share)]
    Random(0).shuffle(kinds)
    for seed in itertools.count(first):
        yield replace(kinds[seed % len(kinds)], seed=seed)


def _kinds() -> dict[Plan, int]:
    """One plan of each kind, in the order of the table, with its share of the seeds."""
    return {
        Plan(0, *faults, mode, workload=workload): _WORKLOADS[workload] * _CONFIGURATIONS[faults]
        for workload, faults, mode in itertools.product(_WORKLOADS, _CONFIGURATIONS, MODES)
    }


def until(plans: Iterable[Plan], deadline: float) -> Iterator[Plan]:
    """Plans for as long as the monotonic clock has not reached a time."""
    for plan in plans:
        if time.monotonic() >= deadline:
            return
        yield plan


class Progress:
    """Lines that say how far a long range has come and how long it may still take."""

    def __init__(
        self, say: Callable[[str], None], runs: int | None = None, seconds: float | None = None, earlier: int = 0
    ) -> None:
        """``earlier``: how many runs had been counted before these."""
        self._say = say
        self._runs = runs
        self._seconds = seconds
        self._earlier = earlier
        self._began = self._shown = time.monotonic()

    def show(self, tally: Tally, last: Outcome) -> None:
        """Say it, unless it has just been said."""
        now = time.monotonic()
        if now - self._shown < SHOWN_EVERY_S:
            return
        self._shown = now
        passed = now - self._began
        done = tally.total["runs"]
        of = "" if self._runs is None else f" of {self._runs}"
        left = (self._seconds or 0) - passed if self._runs is None else passed / done * (self._runs - done)
        self._say(
            f"... seed {last.plan.seed}: {done}{of} seeds, {len(tally.violations)} violations, "
            f"{tally.total['operations begun']} operations, {tally.total['events']} events, "
            f"{(done - self._earlier) / passed:.1f} seeds/s, {_duration(left)} left"
        )


def _duration(seconds: float) -> str:
    minutes, rest = divmod(max(0, round(seconds)), 60)
    return f"{minutes // 60} h {minutes % 60} min" if minutes >= 60 else f"{minutes} min {rest} s"


class Campaign:
    """What came of it, by configuration and mode."""

    def __init__(self, workload: str | None = None) -> None:
        self._workload = workload
        self.all = Tally()
        self._kinds = {options(plan): Tally() for plan in _kinds()}
        self._began = time.monotonic()
        self._earlier_s = self.seconds = 0.0

    def resume(self, kinds: Mapping[str, Mapping[str, int]], seconds: float) -> None:
        """Count what was seen before, as :meth:`counts` had it, in so many seconds."""
        self._earlier_s = self.seconds = seconds
        for plan in _kinds():
            seen = kinds.get(options(plan), {})
            for tally in (self.all, self._kinds[options(plan)]) if seen else ():
                tally.include(seen, plan.workload)

    def counts(self) -> dict[str, dict[str, int]]:
        """All that was counted, by the options that choose a kind of run."""
        return {kind: dict(tally.total) for kind, tally in self._kinds.items() if tally.total}

    def run(
        self,
        first: int,
        minutes: float | None,
        workers: Workers,
        say: Callable[[str], None],
        runs: int | None = None,
        b_max: int = B_MAX,
    ) -> Iterator[Outcome]:
        """Run seeds from the first on until time is over, or so many have run; each outcome, once it is counted."""
        seconds = math.inf if minutes is None else 60 * minutes
        progress = Progress(say, runs if minutes is None else None, seconds, self.all.total["runs"])
        self._began = time.monotonic()
        plans = itertools.islice(in_turn(first, b_max, self._workload), runs)
        for outcome in workers.run(until(plans, self._began + seconds)):
            self.add(outcome)
            yield outcome
            progress.show(self.all, outcome)

    def add(self, outcome: Outcome) -> None:
        """Count one more run."""
        self.all.add(outcome)
        self._kinds[options(outcome.plan)].add(outcome)
        self.seconds = self._earlier_s + time.monotonic() - self._began

    def vain(self) -> list[str]:
        """The lies that never took effect, with the workload in which they should have."""
        by_workload = {workload: Tally() for workload in _WORKLOADS}
        for plan in _kinds():
            by_workload[plan.workload].include(self._kinds[options(plan)].total, plan.workload)
        judged = [workload for workload in by_workload if self._workload in (None, workload)]
        return [f"{lie} ({workload})" for workload in judged for lie in by_workload[workload].vain(workload)]

    def is_too_kind(self) -> bool:
        """Whether some lie never took effect in a campaign that was long enough for it."""
        return self.all.total["runs"] >= JUDGED_FROM and self.vain() != []

    def verdict_on_lies(self) -> str:
        """In a line."""
        vain = ", ".join(self.vain())
        if not vain:
            return "Lies of every kind took effect."
        if self.is_too_kind():
            return f"TOO KIND: these lies never took effect, so their adversaries need mending: {vain}"
        return f"Fewer than {JUDGED_FROM} seeds, in which these lies did not take effect: {vain}"

    def table(self) -> Iterator[str]:
        """A row for each workload, configuration and mode that has run, and one for all."""
        yield from self._table("options", {f"`{kind}`": tally for kind, tally in self._kinds.items()})

    def summary(self) -> Iterator[str]:
        """The same runs summed up three times: by configuration, by workload and by mode."""
        sums: dict[str, Tally] = {}
        for label in (
            lambda p: f"b={p.b}, t={p.t or p.b}",
            lambda p: f"workload {p.workload}",
            lambda p: f"mode {p.mode}",
        ):
            for plan in _kinds():
                one = self._kinds[options(plan)]
                together = sums.setdefault(label(plan), Tally())
                together.include(one.total, plan.workload)
                together.violations += one.violations
        yield from self._table("runs with", sums)

    def _table(self, first: str, rows: Mapping[str, Tally]) -> Iterator[str]:
        heads = [first, "seeds", "violations", "operations", "completed", "events", "longest history"]
        rows = {name: tally for name, tally in rows.items() if tally.total["runs"]}
        yield from markdown(heads, ([name, *_figures(tally)] for name, tally in {**rows, "all": self.all}.items()))

    def sometimes(self, workload: str) -> Iterator[str]:
        """How often each configuration and mode with a workload walked its rare paths."""
        kinds = [options(plan) for plan in _kinds() if plan.workload == workload and (plan.b, plan.t) in FAULTS]
        yield from markdown(
            ["path", *(f"`{kind}`" for kind in kinds)],
            ([name, *(self._kinds[kind].total[name] for kind in kinds)] for name in PATHS[workload]),
        )


def _figures(tally: Tally) -> list[int]:
    total = tally.total
    counted = [total[name] for name in ("operations begun", "operations completed", "events", "longest history")]
    return [total["runs"], len(tally.violations), *counted]
