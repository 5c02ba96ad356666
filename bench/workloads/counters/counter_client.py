"""The client process of the counter benchmarks.

It runs several closed loops, each on a private or a shared counter.
"""

import os
import sys
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any, Final

import trio

from qunfs.bench.harness import closed_loop
from qunfs.client.driver.client import QuClient, open_client
from qunfs.cluster import load as load_cluster
from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.packing import pack

PREPARING: Final = 16
"""Number of counters that are initialized concurrently before the measurement."""


@dataclass(frozen=True, slots=True)
class CounterClientParameters:
    """The parameters of one client process."""

    cluster: str
    client: str
    counters: tuple[int, ...]
    """The counter id for each simulated client (closed loop) in this process."""
    operation: str = "increment"
    spread: int = 1
    """Number of consecutive counter ids that each simulated client cycles through, starting with its own."""
    lead: int = 0
    """Number of extra increments of each counter before the measurement."""
    uncached: bool = False
    """Whether the client discards the replicas' cached version histories of a counter before each increment."""
    names: tuple[str, ...] = ()
    """A client name for each simulated client, which then has its own connections.  If empty, all use ``client``."""
    uses_queue: bool = True
    """Whether a client that loses a race waits in the replicas' queue.  Otherwise it backs off."""


async def run(fields: dict[str, Any]) -> None:
    """Initialize the counters, report readiness, and then perform the runs that the parent process schedules."""
    task = CounterClientParameters(**fields)
    cluster = load_cluster(Path(task.cluster))
    connect = partial(open_client, cluster, registry=REGISTRY)
    async with closed_loop.connected(connect, task.names or [task.client], cluster.n) as cores:
        if not task.uses_queue:
            for core in cores:
                core.stay_out_of_queue()
        pairs = list(zip(cycle(cores), task.counters))
        loops = [loop_of(core, counter, task.operation, task.spread, task.uncached) for core, counter in pairs]
        await _prepare(pairs, task)  # This also reveals setup errors before the measurement starts.
        await closed_loop.serve_through_all(cores, loops)


async def _prepare(pairs: list[tuple[QuClient, int]], task: CounterClientParameters) -> None:
    """Increment every counter ``1 + task.lead`` times, working on several counters concurrently."""
    remaining = iter([(core, counter + i) for core, counter in pairs for i in range(task.spread)])

    async def work() -> None:
        for core, counter in remaining:
            for _ in range(1 + task.lead):
                await core.update(_call("increment", counter))

    async with trio.open_nursery() as nursery:
        for _ in range(PREPARING):
            nursery.start_soon(work)


def increment_of(counter: int, step: int | None = None) -> Call:
    """Return the call that increments a counter."""
    return _call("increment", counter, step)


def fetch_of(counter: int) -> Call:
    """Return the call that reads a counter."""
    return _call("fetch", counter)


def _call(operation: str, counter: int, argument: int | None = None) -> Call:
    credentials = Credentials(os.getuid(), os.getgid())
    return Call(f"counter.{operation}", ((counter, COUNTER_TYPE),), pack(argument), credentials, home=counter)


def loop_of(
    core: QuClient, counter: int, operation: str, spread: int = 1, uncached: bool = False
) -> closed_loop.Operation:
    """Return a function that runs one iteration of a closed loop.  See :class:`CounterClientParameters`."""
    call = _call(operation, counter)
    if operation == "fetch":
        return lambda: core.query(call)
    if spread > 1:
        calls = cycle([_call(operation, counter + i) for i in range(spread)])
        return lambda: core.update(next(calls))
    if not uncached:
        return lambda: core.update(call)

    async def update_uncached() -> None:
        core.forget_histories(counter)
        await core.update(call)

    return update_uncached


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
