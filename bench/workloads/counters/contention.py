"""Measure clients that contend for one counter (paper section 4.3, Table 2).

Five client processes run.  The first always increments the shared counter.  The other four all run the operation under
test, "fetch" or "increment".  Between zero and four of them do so on the shared counter, and the rest on private
counters.  Latencies are reported for three groups of clients:

* "shared": the first client alone.
* "contending": the other clients that use the shared counter.
* "isolated": the clients with private counters.

Before each increment, a client discards its cached histories, like a client that has never accessed the counter.  A
qunfs client that loses a race for an object normally waits in a queue that the replicas keep for that object
(docs/internals/protocol.md).  These clients back off and retry instead, as in the paper.

The groups' latencies include operations that were still running when the measured window ended.  Otherwise an operation
that is starved until the end of the window would not be counted.

A *cell* of the result table is one operation with one number of contending clients.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.bench.harness.clients import client_processes
from qunfs.bench.harness.latencies import summary
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import Figures, medians, record
from qunfs.bench.harness.runs import OnProgress, Servers, Timing, combined, loops, undisturbed
from qunfs.bench.system import System, temporary_replicas
from qunfs.bench.workloads.counters.counter import MODULE
from qunfs.bench.workloads.counters.counter_client import CounterClientParameters
from qunfs.objects.ids import FIRST_COUNTER

CLIENTS: Final = 5
CONTENDING_MAX: Final = CLIENTS - 1


def temporary_cluster(
    b: int, durability: str, place: Path | None, on_step: OnProgress
) -> AbstractContextManager[System]:
    """Return a temporary cluster with this benchmark's clients."""
    return temporary_replicas(b, durability, place, on_step, clients=CLIENTS)


def tasks_of(system: System, operation: str, contending: int) -> list[CounterClientParameters]:
    """Return the five clients' tasks.  The first client and the next ``contending`` ones use the shared counter."""
    names = [client.name for client in system.cluster.clients]
    task = partial(CounterClientParameters, str(system.cluster.directory), uses_queue=False)
    tasks = [task(names[0], (FIRST_COUNTER,), "increment", uncached=True)]
    for i in range(CONTENDING_MAX):
        counter = FIRST_COUNTER if i < contending else FIRST_COUNTER + 1 + i
        # The modulo reuses names only on a cluster with fewer than five clients.  ``temporary_cluster`` makes five.
        tasks.append(task(names[(1 + i) % len(names)], (counter,), operation, uncached=operation == "increment"))
    return tasks


def measure(
    system: System,
    servers: Servers,
    operation: str,
    timing: Timing,
    on_progress: OnProgress,
    numbers: Sequence[int] = range(CONTENDING_MAX + 1),
) -> Figures:
    """Measure one operation, and return a record whose ``parts`` hold one result per number of contending clients."""
    runs: list[Figures] = []
    cells: dict[int, list[Figures]] = {contending: [] for contending in numbers}
    for _ in range(timing.repeat):
        parts = []
        all_latencies = []
        for contending in numbers:
            on_progress(f"{operation}: {contending} contending, run {len(runs) + 1} of {timing.repeat}")
            part, latencies = _cell(system, servers, operation, contending, timing, on_progress)
            cells[contending].append(part)
            parts.append(part)
            all_latencies += latencies
        runs.append(combined(parts, all_latencies, servers.n, servers.q))
    config = configuration(system, "contention", operation=operation, clients=CLIENTS, processes=CLIENTS)
    return record(config, runs, parts=[_medians_of_cell(same) for same in cells.values()])


def _cell(
    system: System, servers: Servers, operation: str, contending: int, timing: Timing, on_progress: OnProgress
) -> tuple[Figures, list[int]]:
    """Run once with the given number of contending clients, and return the results and latencies.

    A run that other programs disturb is attempted again, and the least disturbed attempt is returned.
    """
    attempts: list[tuple[Figures, list[int]]] = []

    def once() -> Figures:
        tasks = [asdict(task) for task in tasks_of(system, operation, contending)]
        with client_processes(MODULE, tasks, system.scratch) as clients:
            figures, together = loops(servers, clients, timing)
        # ``together`` holds the reports of all five processes, in the order of their tasks.  For each, concatenate the
        # latencies of the operations that ended within the window with those of the ones that ended after it.
        first, *others = [done + late for done, late in zip(together.each_ns, together.overdue_ns, strict=True)]
        groups = {"shared": [first], "contending": others[:contending], "isolated": others[contending:]}
        group_latencies = {
            name: summary([ns for each in some for ns in each]) if some else None for name, some in groups.items()
        }
        result = {"contending_clients": contending, **figures, **group_latencies}
        attempts.append((result, together.latencies_ns))
        return result

    best = undisturbed(once, timing.attempts, on_progress)
    return next(attempt for attempt in attempts if attempt[0] is best)


def _medians_of_cell(same: Sequence[Figures]) -> Figures:
    return {**medians(same), "contending_clients": same[0]["contending_clients"]}
