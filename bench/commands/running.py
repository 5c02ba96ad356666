"""Run a command's jobs on its cells, and hand the rows to its outputs."""

from contextlib import suppress
from dataclasses import replace

import typer

from qunfs.bench.commands.cell_options import access_of
from qunfs.bench.commands.outputs import Outputs
from qunfs.bench.commands.progress import BenchmarkProgress
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.bench.measure.origin import finished, this_origin
lazy from qunfs.bench.measure.scheduler import Group, Plan, Scheduler
lazy from qunfs.bench.rows import Row
lazy from qunfs.bench.system import Interrupted, interruptible


def run(context: typer.Context, workload: str, *groups: Group, plan: Plan | None = None, name: str = "") -> list[Row]:
    """Measure one group after the other, and return the rows.

    The plan is that of --repeat and --attempts, unless one is given.  ``name`` is the user's name for the only job.
    """

    def rows() -> list[Row]:
        origin = finished(scheduler.origin)
        return [
            replace(row, origin=origin, case=replace(row.case, name=name or row.case.name)) for row in scheduler.rows
        ]

    plan = plan or Plan(context.params.get("repeat", 1), context.params.get("attempts", 1))
    access = access_of(context)
    with interruptible(), BenchmarkProgress() as view:
        outputs = Outputs(context, workload, view)
        scheduler: Scheduler = Scheduler(
            this_origin(), plan, access, view, lambda: outputs.save(rows(), scheduler.missed)
        )
        try:
            scheduler.measure(groups)
        except Interrupted:
            with suppress(OSError):  # After SIGHUP the terminal may be gone.
                outputs.finish_early(rows(), scheduler.missed)
            raise
        if not scheduler.rows:
            raise LocalError("nothing was measured: make the runs longer, so that the faults can strike")
        outputs.finish(rows(), scheduler.missed)
    return rows()
