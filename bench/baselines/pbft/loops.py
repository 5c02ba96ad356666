"""The load-generating client process of the PBFT counter benchmark.

It runs as ``python -m qunfs.bench.baselines.pbft.loops DIR`` and reads its task from stdin.  It uses the same loops and
network driver as :mod:`qunfs.bench.workloads.counters.counter_client`.
"""

import sys
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any

from qunfs.bench.baselines.pbft.driver import open_client
from qunfs.bench.harness import closed_loop
from qunfs.bench.workloads.counters.counter_client import loop_of
from qunfs.cluster import load


@dataclass(frozen=True, slots=True)
class PbftClientParameters:
    """The parameters of one PBFT client process."""

    cluster: str
    client: str
    counters: tuple[int, ...]
    """IDs of the counter objects to operate on, one per simulated client (closed loop) in this process."""
    operation: str
    names: tuple[str, ...] = ()
    """A client name for each simulated client, which then has its own connections.  If empty, all use ``client``."""


async def run(fields: dict[str, Any]) -> None:
    """Connect to the cluster, and operate on the counters during each run that the parent process schedules."""
    task = PbftClientParameters(**fields)
    cluster = load(Path(task.cluster))
    connect = partial(open_client, cluster)
    async with closed_loop.connected(connect, task.names or [task.client], cluster.n) as cores:
        loops = [loop_of(core, counter, task.operation) for core, counter in zip(cycle(cores), task.counters)]
        for loop in loops:
            await loop()  # Run each operation once, so that errors surface before the measurement starts.
        await closed_loop.serve_through_all(cores, loops)


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
