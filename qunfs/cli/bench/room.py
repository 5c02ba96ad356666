"""``qunfs bench room``: a replica's disk and memory use with many files."""

from typing import Annotated, Final

import typer

from qunfs.cli.bench.options import JsonOption, OneLevelOption, PlaceOption, SecondsOption
from qunfs.cli.bench.output import BenchmarkProgress, field, sink
from qunfs.cli.options import Durability, DurabilityOption

FILES_MAX: Final = 100_000_000
REMOVED_MAX: Final = 50_000


def room(
    files: Annotated[int, typer.Option(min=1, max=FILES_MAX, metavar="N", help="Live files.")] = 100_000,
    removed: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=FILES_MAX,
            metavar="N",
            help="Files to create and remove first; by default --files, at most 50,000.",
        ),
    ] = None,
    seconds: SecondsOption = 30.0,
    faults: OneLevelOption = 0,
    durability: DurabilityOption = Durability.ASYNC,
    place: PlaceOption = None,
    json_to: JsonOption = None,
) -> None:
    """Measure disk, memory and stalls of a replica with many files.

    Bytes per file are measured at each replica that stores the file, after "qunfs compact".  They do not depend on
    --faults, so the default is one replica.  Finally the replicas are restarted and put under load for --seconds.

    \b
    Example:
      qunfs bench room --files 1000000 --json room.json

    Exit codes: 0 measured, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs.base import garbage_collection
    from qunfs.bench.harness.replicas import observed
    from qunfs.bench.harness.result_format import document
    from qunfs.bench.room.files import holding_client
    from qunfs.bench.room.run import TIMES, FootprintBenchmark
    from qunfs.bench.system import interruptible, temporary_replicas

    garbage_collection.collect_rarely()
    with interruptible(), sink(json_to) as out, BenchmarkProgress() as view:
        made = temporary_replicas(faults, durability.value, place, view.step, times=TIMES)
        with made as system, observed(system, holding_client(system.cluster)) as servers:
            steps = FootprintBenchmark(system, servers, view.step, view.progress)
            one = steps.measure(files, removed or min(files, REMOVED_MAX), seconds)
        out.finish(document("room", [one]), COLUMNS, view, rows=one["room"])


COLUMNS: Final = (("at a replica", field("what")), ("figure", field("figure")))
