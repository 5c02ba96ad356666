"""Run jobs on cells in rounds.  This is the only scheduler.

The speed of a shared machine drifts, so the cells take turns, and speeds are divided only within a round.  A *pass* is
a series of rounds, with clusters that run side by side.  Most jobs need one pass.  But a server cannot die and return
within a time slice, so a sliced job has a pass for each fault, each with the healthy first cell.
"""

import math
import random
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Final, Protocol

from msgspec import structs

from qunfs.bench.cells.pool import Pool, site_of
from qunfs.bench.cells.target import Access, FaultHadNoEffect, Strike, Target
from qunfs.bench.measure import usage
from qunfs.bench.measure.job import Job, Run, RunLeftOut
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import FOREIGN_MAX, Cell, Fault, Figures, Kind, Origin, Row, significant
from qunfs.protocol.model.errors import LocalError

SLICES_MIN: Final = 5
"""Fewest rounds of time slices, after two that warm up."""
_WARM_UP_ROUNDS: Final = 2
_FAULT_TRIES: Final = 3
"""Attempts at a run with a fault.  On a busy machine, a short run may end before the fault strikes."""
_STOP_SHARE: Final = 0.3
"""The time to stop clusters, relative to starting them."""

type Group = tuple[Sequence[Job], Sequence[Cell]]
"""Jobs, and the cells that run side by side for them."""


class View(Protocol):
    """Where progress is shown."""

    def step(self, text: str) -> None:
        """Show that a step has begun."""

    def progress(self, text: str) -> None:
        """Show progress within a step."""

    def done(self, text: str) -> None:
        """Print a line that stays."""


@dataclass(frozen=True, slots=True)
class Plan:
    """How much to measure."""

    rounds: int = 1
    attempts: int = 1
    """Most attempts at a run that other programs disturb."""
    slices_s: float = 0.0
    """Seconds of time slices for each cell."""
    seconds_max: float = math.inf
    """The time of the whole command, to which the time slices are cut down."""
    report_s: float = 0.0
    """Roughly the time that the outputs take afterwards."""


@dataclass(slots=True)
class _Pace:
    """Steps of one kind: how many there are, how many are done, and how long those took."""

    planned: int = 0
    done: int = 0
    seconds: float = 0.0

    @property
    def left_s(self) -> float:
        return (self.planned - self.done) * self.seconds / max(1, self.done)

    @contextmanager
    def taking(self, steps: int) -> Iterator[None]:
        began = time.monotonic()
        yield
        self.done += steps
        self.seconds += time.monotonic() - began


@dataclass(slots=True)
class _Pass:
    turns: list[tuple[Job, Cell]]

    @property
    def is_sliced(self) -> bool:
        return self.turns[0][0].is_sliced

    @property
    def cells(self) -> list[Cell]:
        return [*dict.fromkeys(cell for _, cell in self.turns)]

    @property
    def servers(self) -> int:
        """Roughly the number of servers that start before the first round."""
        sites = {(site_of(cell), job.needs) for job, cell in self.turns if not job.needs.is_used_up}
        return sum(1 + 2 * (cell.b or 0) + 3 * (cell.t or 0) for cell, _ in sites)


@dataclass(slots=True)
class Scheduler:
    """The measurements of one command.  ``on_round`` is called after each round of longer runs, and after a pass."""

    origin: Origin
    plan: Plan
    access: Access
    view: View
    on_round: Callable[[], object] = lambda: None
    rows: list[Row] = field(default_factory=list)
    missed: list[str] = field(default_factory=list)
    """The runs that are left out, because they were too short for their fault."""
    _rounds: Iterator[int] = field(default_factory=lambda: count(1))
    _order: random.Random = field(default_factory=lambda: random.Random(0))  # noqa: S311
    _began: float = field(default_factory=time.monotonic)
    _runs: _Pace = field(default_factory=_Pace)
    _starts: _Pace = field(default_factory=_Pace)
    """The starts of servers."""
    _left_out: list[tuple[Job, Cell]] = field(default_factory=list)
    _slices_left_s: float = 0.0

    def measure(self, groups: Sequence[Group]) -> None:
        """Run each group's jobs on its cells, which run side by side.  Raises LocalError, which names the run."""
        for job in (job for jobs, _ in groups for job in jobs):
            job.check()
        planned = [[*_passes(jobs, cells)] for jobs, cells in groups]
        for one in (one for passes in planned for one in passes):
            self._runs.planned += 0 if one.is_sliced else len(one.turns) * self.plan.rounds
            self._starts.planned += 0 if one.is_sliced else one.servers
            self._slices_left_s += self.plan.slices_s * len(one.cells) if one.is_sliced else 0
        for passes in planned:
            with Pool(self.access, self.view.step, self.view.done) as pool:
                for one in passes:
                    (self._slices if one.is_sliced else self._longer_runs)(one, pool)

    def _longer_runs(self, one: _Pass, pool: Pool) -> None:
        with ExitStack() as stack:
            with self._starts.taking(one.servers):
                started = [
                    None if job.needs.is_used_up else self._start(job, cell, pool, stack) for job, cell in one.turns
                ]
            # Plain directories come first at the start, which caches the job's programs and input.
            order = sorted(range(len(started)), key=lambda at: one.turns[at][1].kind is not Kind.DIRECTORY)
            for number in range(1, self.plan.rounds + 1):
                round_ = next(self._rounds)
                for at in order if number % 2 else reversed(order):
                    job, cell = one.turns[at]
                    what = f"round {number} of {self.plan.rounds}, {job.case.title}, {cell.name}"
                    self.view.step(what)
                    with _blamed_on(what), self._runs.taking(1):
                        self.rows += self._least_disturbed(job, cell, started[at], pool, round_, what)
                self.on_round()
                self._announce()

    def _start(self, job: Job, cell: Cell, pool: Pool, stack: ExitStack) -> tuple[Target, Run]:
        with _blamed_on(cell.name):
            target = pool.target(cell, job.needs)
            return target, stack.enter_context(job.start(target))

    def _least_disturbed(
        self, job: Job, cell: Cell, started: tuple[Target, Run] | None, pool: Pool, round_: int, what: str
    ) -> list[Row]:
        """Run a job until its fault has struck and other programs have kept quiet, or the attempts are used up."""
        if (job, cell) in self._left_out:
            return []
        attempts: list[list[Row]] = []
        misses = 0
        while len(attempts) < self.plan.attempts and misses < _FAULT_TRIES:
            try:
                with Pool(self.access, self.view.step, self.view.done) as own, ExitStack() as stack:
                    target, run = started or self._start(job, cell, own, stack)
                    if not started:  # The start of its cluster has replaced the step.
                        self.view.step(what)
                    attempts.append(self._run(job, target, run, lambda: [*pool.pids(), *own.pids()], round_))
            except FaultHadNoEffect:
                misses += 1
                continue
            except RunLeftOut as error:
                self._left_out.append((job, cell))
                self.view.done(f"left out: {what}: {error}")
                return []
            if _foreign(attempts[-1]) <= FOREIGN_MAX:
                break
            self.view.progress(f"other programs used {_foreign(attempts[-1]):.0%} of the processor time")
        if not attempts:
            self.missed.append(what)
            self.view.done(f"left out: {what}: the run is too short for the fault to show; make it longer")
        return min(attempts, key=_foreign, default=[])

    def _run(self, job: Job, target: Target, run: Run, pids: Callable[[], Iterable[int]], round_: int) -> list[Row]:
        with target.faulted(strikes_during=job.shows_stall) as strike:
            meter = Meter(job.case, target, strike, pids, self.view.progress)
            run(meter)
        cell, facts = target.found(meter.silent)
        rows = [
            Row(origin=self.origin, case=case, cell=cell, facts=facts, round=round_, part=part, figures=figures)
            for case, part, figures in meter.results()
        ]
        timed_s = sum(row.figures.seconds or 0 for row in rows if not row.part)
        if (strike.struck_after_s or 0) > timed_s / 2:
            raise FaultHadNoEffect("the fault struck in the second half of the run")
        return rows

    def _slices(self, one: _Pass, pool: Pool) -> None:
        planned_s = self.plan.slices_s * len(one.cells)
        seconds = planned_s and planned_s * self._slices_s() / self._slices_left_s
        what = f"time slices, {one.cells[-1].fault}"
        slices: list[tuple[Job, Target, Figures, int]] = []
        with _blamed_on(what), ExitStack() as stack:
            end = time.monotonic() + seconds
            # Each cluster is struck once, however many cells and jobs share it.
            by_site = {(site_of(cell), job.needs): pool.target(cell, job.needs) for job, cell in one.turns}
            for target in by_site.values():
                stack.enter_context(target.faulted(strikes_during=False))
            started = [(job, *self._start(job, cell, pool, stack)) for job, cell in one.turns]
            self.view.step(f"{what}, for {seconds:.0f} s")
            before = usage.Machine(pool.pids())
            for number in count(-_WARM_UP_ROUNDS):
                if number >= SLICES_MIN and time.monotonic() > end:
                    break
                round_ = next(self._rounds)
                # A cluster tidies up after its turn, which slows the next.  So the same one must not always follow it.
                for job, target, run in self._order.sample(started, len(started)):
                    meter = Meter(job.case, target, Strike(), pool.pids, self.view.progress)
                    run(meter)
                    slices += [(job, target, meter.sliced, round_)] * (number >= 0)
            foreign = significant(sum(usage.Machine(pool.pids()).lost_since(before)))
            found = {target: target.found(_silent(target)) for _, target, _ in started}
        for job, target, figures, at in slices:
            cell, facts = found[target]
            noted = structs.replace(figures, foreign_cpu=foreign, disturbed=foreign > FOREIGN_MAX)
            self.rows.append(
                Row(origin=self.origin, case=job.case, cell=cell, facts=facts, round=at, is_slice=True, figures=noted)
            )
        self._slices_left_s -= planned_s
        self.on_round()

    def _rest_s(self) -> float:
        """Return how long all but the time slices will still take, by the pace so far."""
        return self._runs.left_s + self._starts.left_s * (1 + _STOP_SHARE) + self.plan.report_s

    def _slices_s(self) -> float:
        """Return the time that the remaining time slices get."""
        spare_s = self._began + self.plan.seconds_max - time.monotonic() - self._rest_s()
        return max(0.0, min(self._slices_left_s, spare_s))

    def _announce(self) -> None:
        if self._runs.done < self._runs.planned or self._slices_left_s:
            stop_s = _STOP_SHARE * self._starts.seconds
            left_s = self._rest_s() + self._slices_s() + stop_s
            total_s = time.monotonic() - self._began + left_s
            self.view.done(f"this takes about {_duration(total_s)} in all, with {_duration(left_s)} left")


def _passes(jobs: Sequence[Job], cells: Sequence[Cell]) -> Iterator[_Pass]:
    """Yield the pass of the longer runs, and those of the time slices."""
    if turns := [(job, cell) for job in jobs if not job.is_sliced for cell in cells if job.suits(cell)]:
        yield _Pass(turns)
    sliced = [job for job in jobs if job.is_sliced]
    suited = [cell for cell in cells if any(job.suits(cell) for job in sliced)]
    for fault in dict.fromkeys(cell.fault for cell in suited):
        struck = [cell for cell in suited if cell.fault is fault]
        if fault is not Fault.HEALTHY and suited[0].fault is Fault.HEALTHY:
            is_busy = site_of(suited[0]) in map(site_of, struck)
            struck.insert(0, structs.replace(suited[0], copy=int(is_busy)))
        if len(struck) > 1:
            yield _Pass([(job, cell) for job in sliced for cell in struck if job.suits(cell)])


def _silent(target: Target) -> set[int]:
    return {server for server, status in enumerate(target.statuses()) if not status}


def _foreign(rows: Sequence[Row]) -> float:
    return max((row.figures.foreign_cpu or 0.0 for row in rows if not row.part), default=0.0)


def _duration(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 300 else f"{seconds / 60:,.0f} minutes"


@contextmanager
def _blamed_on(what: str) -> Iterator[None]:
    try:
        yield
    except (LocalError, OSError) as error:
        raise LocalError(f"{what}: {error}") from error
