"""A client process of the baseline's counter benchmark.

``python -m qunfs.bench.baselines.pbft.loops DIR``, told its task.

The same loops as those of :mod:`qunfs.bench.workloads.counters.counter_client`, on the same driver.
"""

import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from qunfs import cluster
from qunfs.bench.baselines.pbft.core.tuning import Tuning
from qunfs.bench.baselines.pbft.driver import open_client
from qunfs.bench.harness import closed_loop
from qunfs.bench.workloads.counters.counter_client import loop_of


@dataclass(frozen=True, slots=True)
class Task:
    """What one client process does."""

    cluster: str
    client: str
    counters: tuple[int, ...]
    """The counter of each loop."""
    operation: str
    tuning: dict[str, Any]


async def run(fields: dict[str, Any]) -> None:
    """Be ready, and run what comes."""
    task = Task(**fields)
    loaded = cluster.load(Path(task.cluster))
    async with open_client(loaded, task.client, Tuning(**task.tuning)) as core:
        loops = [loop_of(core, counter, task.operation) for counter in task.counters]
        for loop in loops:
            await loop()  # which says what is wrong before anything is measured
        await closed_loop.serve_through(core, loops)


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
