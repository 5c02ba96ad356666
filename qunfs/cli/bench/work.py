"""``qunfs bench work``: tar, find, git, make, rsync and rm, beside a passthrough."""

from contextlib import ExitStack
from typing import Annotated, Any, Final

import typer

from qunfs.cli.bench.options import (
    ONE_FAULT,
    AlsoOption,
    AttemptsOption,
    FaultsOption,
    JsonOption,
    PlaceOption,
    PlotOption,
    RepeatOption,
    TimeoutOption,
    chosen,
)
from qunfs.cli.bench.output import Figures, View, field, number, sink
from qunfs.cli.options import Durability


def work(
    faults: FaultsOption = ONE_FAULT,
    durability: Annotated[
        list[Durability] | None, typer.Option(help="Of the replicas, async by default; give it twice to compare both.")
    ] = None,
    also: AlsoOption = None,
    steps: Annotated[str | None, typer.Option(metavar="NAMES", help="Only these steps, such as untar,rm.")] = None,
    entries: Annotated[
        int, typer.Option(min=10, max=50_000, metavar="N", help="Files and directories in the tree, 13.5 KB for each.")
    ] = 2000,
    seed: Annotated[int, typer.Option(metavar="N", help="Decides the tree's shape and contents.")] = 1,
    timeout: TimeoutOption = 1.0,
    repeat: RepeatOption = 1,
    attempts: AttemptsOption = 3,
    place: PlaceOption = None,
    json_to: JsonOption = None,
    plot_to: PlotOption = None,
) -> None:
    """Run everyday programs on a tree of files.

    The steps are untar, find, md5sum, git-commit, git-clone, git-status, make, rsync, rsync-again, rm and cold-read,
    which follows a remount and stays out of the mean.  They run on a mount, on a plain pyfuse3 passthrough and on the
    directory beneath, in turns.  Each ends with an fsync of the top directory, and its result is checked.
    Two more run only when they are named: sqlite-insert makes a transaction for each entry, and sqlite-select ten.

    \b
    Example:
      qunfs bench work --also nocto --repeat 5 --json work.json --plot plots
      qunfs bench work --steps untar --durability async --durability sync

    Exit codes: 0 measured and the results are right, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs.bench.harness.document import document
    from qunfs.bench.harness.mounting import try_options, variants_of
    from qunfs.bench.harness.replicas import observed
    from qunfs.bench.system import interruptible, temporary_directory, temporary_replicas
    from qunfs.bench.workloads.work import turns
    from qunfs.bench.workloads.work.steps import NAMES, ON_REQUEST, Job
    from qunfs.host.fuse_checks import require_fuse

    names = chosen(steps, (*NAMES, *(step.name for step in ON_REQUEST)), "step") if steps else NAMES
    variants = variants_of(also or (), f"attr_timeout={timeout},entry_timeout={timeout}")
    require_fuse()
    with interruptible(), sink(json_to, plot_to) as out, View() as view:
        records: list[dict[str, Any]] = []
        with temporary_directory(place) as scratch:
            view.step("generating the tree and the expected results")
            job = Job(scratch / "source", names, entries, seed)
            yardsticks = turns.yardsticks(scratch, timeout)
            for b in faults:
                with ExitStack() as stack:
                    places = []
                    for kind in dict.fromkeys(durability or [Durability.ASYNC]):
                        system = stack.enter_context(temporary_replicas(b, kind.value, place, view.of(b)))
                        places += turns.mounts_of(system, stack.enter_context(observed(system)), variants)
                    try_options(system, also or ())
                    records += turns.in_turns(job, places + yardsticks, repeat, attempts, view.step, view.progress)
        records = [{**one, "kernel_timeout_s": timeout} for one in records]
        rows = [{**row, "where": turns.name_of(one)} for one in records for row in _rows(one)]
        columns = (*COLUMNS, OF_ASYNC) if any("share_of_async" in one for one in records) else COLUMNS
        out.finish(document("work", records), columns, view, plot_to, rows)


def _rows(one: Figures) -> list[Figures]:
    """The steps, their mean, and then what stays out of it."""
    parts = [{**part, "disturbed": one["disturbed"]} for part in one["parts"]]
    warm, cold = [part for part in parts if not part["cold"]], [part for part in parts if part["cold"]]
    mean = {**one, "operation": "geometric mean", "seconds": one["entries"] / one["ops_per_s"]}
    return [*warm, {**mean, "round_trips_per_op": None}, *cold] if len(warm) > 1 else [*warm, *cold]


COLUMNS: Final = (
    ("where", field("where")),
    ("step", field("operation")),
    ("seconds", lambda one: number(one["seconds"], 3) + "*" * one["disturbed"]),
    ("trips/entry", field("round_trips_per_op", digits=2)),
    ("of passthrough", field("share_of_passthrough", digits=2)),
    ("of directory", field("share_of_directory", digits=3)),
)
OF_ASYNC: Final = ("of async durability", field("share_of_async", digits=2))
