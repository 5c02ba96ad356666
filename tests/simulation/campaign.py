"""Seeds for as long as one likes: workloads, configurations and modes in turn, each counted for itself."""

import itertools
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from tests.simulation.runner import Outcome, Workers, options
from tests.simulation.tally import PATHS, Tally, markdown
from tests.simulation.world import Plan

FAULTS: Final = ((1, None), (2, None), (1, 2))
"""b and t of each configuration that is always tested."""
MORE_FAULTS: Final = ((3, None), (4, None), (5, None))
"""Of some that long runs have too."""
GENERAL: Final = ("ledgers", "files")
"""Workloads with faults of all kinds."""
BESIEGED: Final = (1, 2, 3, 4, 5)
"""b of sieges."""
SIEGE_EVERY: Final = 8
"""A siege takes as long as some twenty other runs."""
SNAPSHOTS_EVERY: Final = 4
"""Such a run takes as long as three others, and has one configuration only."""
MODES: Final = ("safety", "liveness")
SHOWN_EVERY_S: Final = 5.0


def in_turn(first: int) -> Iterator[Plan]:
    """Plans from the first seed on, without end: each seed with every general workload in both modes.

    These have the smallest configuration, and one of the others, each in its turn.  Then servers lose their disks,
    and mounts hold delegations.
    Some seeds have snapshots too, and some a siege, with another b or in another mode than the last.
    """
    sieges = itertools.cycle(_sieges())
    others = itertools.cycle([*FAULTS[1:], *MORE_FAULTS])
    disks = itertools.cycle(_disks())
    delegations = itertools.cycle(_delegations())
    for seed in itertools.count(first):
        for faults in (FAULTS[0], next(others)):
            yield from [replace(plan, seed=seed) for plan in _general([faults])]
        if seed % SNAPSHOTS_EVERY == 0:
            yield Plan(seed, workload="snapshots")
        yield replace(next(disks), seed=seed)
        yield replace(next(delegations), seed=seed)
        if seed % SIEGE_EVERY == 0:
            yield replace(next(sieges), seed=seed)


def _general(faults: Iterable[tuple[int, int | None]]) -> list[Plan]:
    return [Plan(0, *each, mode, workload=work) for work, each, mode in itertools.product(GENERAL, faults, MODES)]


def _disks() -> list[Plan]:
    return [Plan(0, *each, workload="disks") for each in (*FAULTS, *MORE_FAULTS)]


def _delegations() -> list[Plan]:
    return [Plan(0, b, workload="delegations") for b in (1, 2, 3)]


def _sieges() -> list[Plan]:
    return [Plan(0, b, mode=mode, workload="siege") for b in BESIEGED for mode in MODES]


def _kinds() -> list[Plan]:
    """One plan of each kind, in the order of the table."""
    return [*_general([*FAULTS, *MORE_FAULTS]), Plan(0, workload="snapshots"), *_disks(), *_delegations(), *_sieges()]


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
        self._say, self._runs, self._seconds, self._earlier = say, runs, seconds, earlier
        self._began = self._shown = time.monotonic()

    def show(self, tally: Tally, last: Outcome) -> None:
        """Say it, unless it has just been said."""
        now = time.monotonic()
        if now - self._shown < SHOWN_EVERY_S:
            return
        self._shown = now
        passed, done = now - self._began, tally.total["runs"]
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

    def __init__(self) -> None:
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
        self, first: int, minutes: float, workers: Workers, say: Callable[[str], None], runs: int | None = None
    ) -> Iterator[Outcome]:
        """Run seeds from the first on until time is over, or so many have run; each outcome, once it is counted."""
        progress = Progress(say, seconds=60 * minutes, earlier=self.all.total["runs"])
        self._began = time.monotonic()
        for outcome in workers.run(until(itertools.islice(in_turn(first), runs), self._began + 60 * minutes)):
            self.add(outcome)
            yield outcome
            progress.show(self.all, outcome)

    def add(self, outcome: Outcome) -> None:
        """Count one more run."""
        self.all.add(outcome)
        self._kinds[options(outcome.plan)].add(outcome)
        self.seconds = self._earlier_s + time.monotonic() - self._began

    def table(self) -> Iterator[str]:
        """A row for each workload, configuration and mode, and one for all."""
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
                one, together = self._kinds[options(plan)], sums.setdefault(label(plan), Tally())
                together.include(one.total, plan.workload)
                together.violations += one.violations
        yield from self._table("runs with", sums)

    def _table(self, first: str, rows: Mapping[str, Tally]) -> Iterator[str]:
        heads = [first, "seeds", "violations", "operations", "completed", "events", "longest history"]
        yield from markdown(heads, ([name, *_figures(tally)] for name, tally in {**rows, "all": self.all}.items()))

    def sometimes(self, workload: str) -> Iterator[str]:
        """How often each configuration and mode with a workload walked its rare paths."""
        kinds = [options(plan) for plan in _general(FAULTS) if plan.workload == workload]
        yield from markdown(
            ["path", *(f"`{kind}`" for kind in kinds)],
            ([name, *(self._kinds[kind].total[name] for kind in kinds)] for name in PATHS[workload]),
        )


def _figures(tally: Tally) -> list[int]:
    total = tally.total
    counted = [total[name] for name in ("operations begun", "operations completed", "events", "longest history")]
    return [total["runs"], len(tally.violations), *counted]
