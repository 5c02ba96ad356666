"""Run a command's jobs on its cells, and hand the rows to its outputs."""

from collections.abc import Sequence

import typer

from qunfs.bench.commands.cell_options import access_of
from qunfs.bench.commands.outputs import outputs_of
from qunfs.bench.commands.progress import HeartbeatProgress
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.bench.measure.job import Job
lazy from qunfs.bench.measure.origin import this_origin
lazy from qunfs.bench.measure.scheduler import Plan, Scheduler
lazy from qunfs.bench.rows import Cell, Row
lazy from qunfs.bench.system import interruptible


def run(
    context: typer.Context, workload: str, *groups: tuple[Sequence[Job], Sequence[Cell]], plan: Plan | None = None
) -> list[Row]:
    """Measure one group after the other, and return the rows.  The default plan is that of --repeat and --attempts."""
    plan = plan or Plan(context.params.get("repeat", 1), context.params.get("attempts", 1))
    access = access_of(context)
    with interruptible(), HeartbeatProgress() as view, outputs_of(context, workload, view) as outputs:
        scheduler = Scheduler(this_origin(), plan, access, view, lambda: outputs.save(scheduler.rows, scheduler.missed))
        scheduler.measure(groups)
        if not scheduler.rows:
            raise LocalError("nothing was measured: make the runs longer, so that the faults can strike")
        outputs.finish(scheduler.rows, scheduler.missed)
    return scheduler.rows
