"""Measure the jobs on mounts again for the prediction, in repeats that each have new clusters and new clocks."""

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from qunfs.bench.measure.job import Job
from qunfs.bench.measure.scheduler import Group, Scheduler, View
from qunfs.bench.prediction.clocks import Machines
from qunfs.bench.prediction.estimate import REPEATS, why_not
from qunfs.bench.rows import Cell, Fault, Kind
from qunfs.protocol.model.errors import LocalError


@dataclass(frozen=True, slots=True)
class _RepeatView:
    """The progress of one repeat, whose own forecasts would pass for those of the whole command."""

    view: View
    number: int

    def step(self, text: str) -> None:
        self.view.step(f"predicting, repeat {self.number} of {REPEATS}: {text}")

    def progress(self, text: str) -> None:
        self.view.progress(text)

    done = progress


def predict(measured: Scheduler, groups: Sequence[Group]) -> None:
    """Add the rows of the repeats to the measured ones.  If that is pointless or fails, those get the reason."""
    groups = [(_predictable(jobs), [*filter(_can_have_clocks, cells)]) for jobs, cells in groups]
    workloads = {job.case.workload for jobs, _ in groups for job in jobs}
    groups = [(jobs, cells) for jobs, cells in groups if jobs and len(cells) > 1 and cells[0].fault is Fault.HEALTHY]
    if not workloads:
        reason = "the clocks cannot time this job"
    elif not groups:
        reason = "it needs temporary clusters on this machine: a healthy one, and another level or state"
    else:
        reason = why_not([row for row in measured.rows if row.case.workload in workloads]) or _repeat(measured, groups)
    for at, row in enumerate(measured.rows):
        if reason and row.cell.b is not None and (row.case.workload in workloads or not workloads):
            measured.rows[at] = replace(row, facts=structs.replace(row.facts, not_predicted=reason))


def _predictable(jobs: Sequence[Job]) -> list[Job]:
    """Return the jobs that the clocks can time.  Where a job has time slices, those are enough."""
    fitting = [job for job in jobs if job.is_predictable]
    sliced = {job.case for job in fitting if job.is_sliced}
    return [job for job in fitting if job.is_sliced or job.case not in sliced]


def _can_have_clocks(cell: Cell) -> bool:
    return cell.kind is Kind.QUNFS and not (cell.cluster or cell.hosts or cell.delay_line)


def _repeat(measured: Scheduler, groups: Sequence[Group]) -> str:
    """Run the repeats, each with half the measured rounds, and return why one has failed, or else ""."""
    plan = replace(measured.plan, rounds=math.ceil(measured.plan.rounds / 2), attempts=1)
    for number in range(1, REPEATS + 1):
        began = time.monotonic()
        machines = Machines()
        access = replace(measured.access, clocks_of=machines.clocks_of)
        clocked = [(jobs, [structs.replace(cell, prediction=number) for cell in cells]) for jobs, cells in groups]
        scheduler = Scheduler(measured.origin, plan, access, _RepeatView(measured.view, number))
        try:
            scheduler.measure(clocked)
        except (LocalError, OSError) as error:
            return f"its run failed: {error}"
        measured.rows += scheduler.rows
        if number == 1:
            measured.view.done(f"the prediction takes about {(time.monotonic() - began) * (REPEATS - 1):,.0f} s more")
    return ""
