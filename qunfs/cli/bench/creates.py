"""``qunfs bench creates``: the speedup from creating files concurrently in one directory."""

from typing import Any, Final

from qunfs.cli.bench.options import (
    ONE_AND_MANY,
    ONE_FAULT,
    AlsoOption,
    AttemptsOption,
    ClientsOption,
    FaultsOption,
    JsonOption,
    PlaceOption,
    PlotOption,
    RepeatOption,
    SecondsOption,
    WarmUpOption,
)
from qunfs.cli.bench.output import BenchmarkProgress, field, sink, spread, throughput
from qunfs.cli.options import Durability, DurabilityOption


def creates(
    faults: FaultsOption = ONE_FAULT,
    clients: ClientsOption = ONE_AND_MANY,
    also: AlsoOption = None,
    seconds: SecondsOption = 3.0,
    warm_up: WarmUpOption = 0.5,
    repeat: RepeatOption = 1,
    durability: DurabilityOption = Durability.ASYNC,
    attempts: AttemptsOption = 3,
    place: PlaceOption = None,
    json_to: JsonOption = None,
    plot_to: PlotOption = None,
) -> None:
    """Measure concurrent file creation in one directory.

    The clients are first processes on one mount, and then loops in one process that call MetadataService without a
    mount ("direct").  The speedup is relative to the smallest client count in the same round.  At the end, a new mount
    checks the number of files.

    \b
    Example:
      qunfs bench creates --clients 1,16 --also nocto --repeat 5 --json creates.json

    Exit codes: 0 measured and the counts are right, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs.bench.harness.mounting import try_options, variants_of
    from qunfs.bench.harness.replicas import observed
    from qunfs.bench.harness.result_format import document
    from qunfs.bench.harness.runs import Timing
    from qunfs.bench.system import interruptible, temporary_replicas
    from qunfs.bench.workloads.metadata.creates import FileCreationBenchmark
    from qunfs.host.fuse_checks import require_fuse

    timing, variants = Timing(seconds, warm_up, repeat, attempts), variants_of(also or ())
    require_fuse()
    with interruptible(), sink(json_to, plot_to) as out, BenchmarkProgress() as view:
        records: list[dict[str, Any]] = []
        for b in faults:
            with temporary_replicas(b, durability.value, place, view.of(b)) as system, observed(system) as servers:
                try_options(system, also or ())
                records += FileCreationBenchmark(system, servers, timing, view.of(b), view.progress).in_turns(
                    variants, clients
                )
        out.finish(document("creates", records), COLUMNS, view, plot_to)


COLUMNS: Final = (
    ("b", field("b", digits=0)),
    ("where", field("variant")),
    ("clients", field("clients", digits=0)),
    ("creates/s", throughput),
    ("range", spread),
    ("speedup", field("speedup", digits=2)),
    ("p50 us", field("latency_us", "p50", digits=0)),
    ("client us/op", field("client_cpu_us_per_op", digits=0)),
    ("trips/op", field("round_trips_per_op", digits=2)),
)
