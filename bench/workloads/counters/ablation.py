"""Ablation study: the counter benchmark with one protocol feature changed at a time (paper section 4.3, Figure 5).

All variants, including the unmodified protocol, run as pure Python so that they are comparable.
"""

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from qunfs.bench.harness.replicas import observed
from qunfs.bench.harness.result_format import Figures, significant
from qunfs.bench.harness.runs import OnProgress, Timing
from qunfs.bench.system import temporary_replicas
from qunfs.bench.workloads.counters.counter import Load, measure
from qunfs.native import PURE

REPLICA: Final = "qunfs.bench.workloads.counters.hypothetical replica"
CLIENT: Final = "qunfs.bench.workloads.counters.hypothetical client"

NORMAL: Final = "Q/U"
"""Name of the variant that is the unmodified protocol."""
ON_ORDINARY_REPLICAS: Final = {
    NORMAL: ("nothing", False),
    "uncached OHS": ("nothing", True),
    "random quorums": ("random-quorums", False),
}
"""Protocol variants that change only the client.

Each name maps to the ``--assume`` value, and to whether the client discards its cached version histories of a counter
before each increment.
"""

WITH_OTHER_REPLICAS: Final = {
    "0-compute authenticators": "zero-cost-authenticators",
    "no authenticators": "no-authenticators",
}
"""Protocol variants that change the replicas too, each with its ``--assume`` value (see :mod:`hypothetical`)."""


def level(
    b: int,
    clients: Sequence[int],
    processes: int,
    durability: str,
    timing: Timing,
    place: Path | None,
    on_step: OnProgress,
    on_progress: OnProgress,
    on_record: Callable[[Figures], object],
) -> list[Figures]:
    """Measure all variants at fault level ``b``, and return their records."""
    records: list[Figures] = []
    loads = [Load(count, processes, workload="details") for count in clients]
    with pure_python():
        for assumption in ("nothing", *WITH_OTHER_REPLICAS.values()):
            arguments = ("--assume", assumption)
            with (
                temporary_replicas(
                    b, durability, place, on_step, clients=16, module=REPLICA, arguments=arguments
                ) as system,
                observed(system) as servers,
            ):
                for load in loads:
                    for variant in _variants(assumption, load):
                        records.append(_spread(measure(system, servers, variant, timing, on_progress)))
                        on_record(records[-1])
    return records


def _spread(record: Figures) -> Figures:
    """Return the result with its throughput for one machine per server estimated from all servers' total CPU time.

    Unlike the usual estimate from the busiest server, this includes the work that servers do for each other, spread
    evenly over them.
    """
    runs = [_spread(run | {"n": record["n"], "runs": []}) for run in record["runs"]]
    cpu_us = record["server_cpu_us_per_op"]
    projected = None
    if cpu_us and record["projected_ops_per_s"]:
        projected = significant(record["n"] * 1e6 / cpu_us)
    return {**record, "runs": runs, "projected_ops_per_s": projected, "compiled": False}


def _variants(assumption: str, load: Load) -> Iterator[Load]:
    """Yield the variants of ``load`` to run against replicas that were started with ``--assume assumption``."""
    if assumption == "nothing":
        for name, (kind, uncached) in ON_ORDINARY_REPLICAS.items():
            yield replace(load, variant=name, uncached=uncached, module=f"{CLIENT} {kind}")
        return
    for name, kind in WITH_OTHER_REPLICAS.items():
        if kind == assumption:
            yield replace(load, variant=name, module=f"{CLIENT} {kind}")


@contextlib.contextmanager
def pure_python() -> Iterator[None]:
    """Disable compiled code in the processes that are started within the block."""
    before = os.environ.get(PURE)
    os.environ[PURE] = "1"
    try:
        yield
    finally:
        if before is None:
            del os.environ[PURE]
        else:
            os.environ[PURE] = before
