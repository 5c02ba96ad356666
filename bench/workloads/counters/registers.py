"""Compare the read and write of each read/write register protocol with Q/U's fetch and increment of a counter.

All of them run on the same server processes.
"""

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Final

from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.runs import OnProgress, Servers, Timing
from qunfs.bench.system import System
from qunfs.bench.workloads.counters.counter import Load, measure, tasks_of
from qunfs.bench.workloads.counters.register_client import RegisterClientParameters, measured_variants

WORKLOAD: Final = "registers"
OBJECTS: Final = "Q/U"
"""Variant name of the runs that use Q/U counters instead of registers."""


def loads(f: int, client_counts: Sequence[int]) -> Iterator[Load]:
    """Yield the loads for fault level ``f``, ordered so that loads which are compared run close together in time."""
    for clients in client_counts:
        for of_objects, of_registers in (("fetch", ("read", "first read")), ("increment", ("write",))):
            yield Load(clients, operation=of_objects, variant=OBJECTS, workload=WORKLOAD)
            for operation in of_registers:
                for name, variant in measured_variants(f).items():
                    if variant.self_verifying or operation != "first read":
                        yield Load(
                            clients,
                            operation=operation,
                            variant=name,
                            workload=WORKLOAD,
                            module="qunfs.bench.workloads.counters.register_client",
                        )


def measure_load(system: System, servers: Servers, load: Load, timing: Timing, on_progress: OnProgress) -> Figures:
    """Run one of the loads from :func:`loads`, and return its record."""
    if load.variant == OBJECTS:
        return measure(system, servers, load, timing, on_progress)
    variant = measured_variants(system.cluster.b)[load.variant]
    tasks = [
        RegisterClientParameters(each.cluster, each.client, each.counters, load.variant, load.operation)
        for each in tasks_of(system, load)
    ]
    result = measure(system, servers, load, timing, on_progress, [asdict(task) for task in tasks])
    for figures in (result, *result["runs"]):
        # The estimate for one machine per server is valid only for Q/U's quorum sizes.
        figures["projected_ops_per_s"] = None
    return {**result, "n": variant.n, "q": variant.read_quorum(), "theta": variant.theta}
