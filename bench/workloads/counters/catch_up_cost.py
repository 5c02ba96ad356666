"""Measure the cost of object sync and of inline repair (paper sections 3.5 and 4.3).

Object sync: a replica of the preferred quorum is down while each counter is incremented.  The next increment makes it
fetch the missing version.

Inline repair: a client exits after too few replicas have accepted its increments.  The next increment of each counter
completes the partial update.

Both are compared with one further increment.  The client reads the histories before every measured increment.
"""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any, Final

from qunfs.bench.harness.clients import client_processes, single_run
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import Figures, medians_of_parts, record
from qunfs.bench.harness.runs import OnProgress, Timing
from qunfs.bench.system import System
from qunfs.bench.workloads.counters.sync_client import CUT_OFF, Task
from qunfs.host import processes
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError

MODULE: Final = "qunfs.bench.workloads.counters.sync_client"
LATE: Final = 1
"""The replica that misses the increments.  It is among those that clients contact first, from replica 0 upward."""


def measure(system: System, variant: str, count: int, timing: Timing, on_progress: OnProgress) -> Figures:
    """Measure the variant "object sync" or "inline repair", and return its record.

    The record's ``parts`` are the first increments, which trigger recovery, and the second increments, which do not.
    """
    if system.cluster.b == 0:
        raise LocalError("with b=0 no replica may be down: choose --faults 1 or more")
    prepare = {"object sync": _fall_behind, "inline repair": _leave_partial}[variant]
    runs: list[Figures] = []
    for number in range(timing.repeat):
        n = system.cluster.n
        first = (FIRST_COUNTER // n + 1 + number * count) * n
        counters = tuple(first + i * n for i in range(count))
        on_progress(f"{variant}, run {number + 1} of {timing.repeat}")
        prepare(system, counters, on_progress)
        task = _task(system, "measure", counters)
        runs.append(dict(single_run(MODULE, asdict(task), system.scratch, on_progress)))
    parts = medians_of_parts([run.pop("parts") for run in runs])
    config = configuration(system, "sync", operation="increment", variant=variant, clients=1, processes=1)
    return record(config, runs, count=count, parts=parts)


def _task(system: System, work: str, counters: tuple[int, ...], running: Sequence[int] = ()) -> Task:
    return Task(str(system.cluster.directory), system.cluster.clients[-1].name, work, counters, tuple(running))


def _fall_behind(system: System, counters: tuple[int, ...], on_progress: OnProgress) -> None:
    """Make replica ``LATE`` miss one increment of each counter."""
    task = asdict(_task(system, "increment", counters))
    single_run(MODULE, task, system.scratch, on_progress)
    processes.stop(system.cluster, [LATE])
    single_run(MODULE, task, system.scratch, on_progress)
    processes.start_and_wait(system.cluster, [LATE], system.arguments)


def _leave_partial(system: System, counters: tuple[int, ...], on_progress: OnProgress) -> None:
    """Leave on each counter an increment that one replica fewer than a quorum has accepted."""
    n = system.cluster.n
    q = system.cluster.quorums.q
    running = range(q - 1)
    stopped = range(q - 1, n)
    task: Any = asdict(_task(system, "partial", counters, running))
    with client_processes(MODULE, [task], system.scratch, wait=False) as clients:

        def on_step(message: str) -> None:
            nonlocal task
            if message == CUT_OFF and task is not None:
                processes.stop(system.cluster, stopped)
                clients.send({})
                task = None
            on_progress(message or "leaving incomplete increments")

        clients.result(on_step)
    processes.start_and_wait(system.cluster, stopped, system.arguments)
