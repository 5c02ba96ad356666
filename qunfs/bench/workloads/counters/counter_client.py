"""A client process of the counter benchmarks.

Each loop has a counter of its own, or shares it with others.
"""

import os
import sys
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any, Final

import trio

from qunfs import cluster
from qunfs.bench.harness import closed_loop
from qunfs.driver.client import QuClient, open_client
from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.objects.ids import FIRST_COUNTER as FIRST_COUNTER
from qunfs.protocol.model.operation import Call, Credentials
from qunfs.protocol.model.packing import pack

PREPARING: Final = 16
"""Counters that are used for the first time at once."""


@dataclass(frozen=True, slots=True)
class Task:
    """What one client process does."""

    cluster: str
    client: str
    counters: tuple[int, ...]
    """The counter of each loop."""
    operation: str = "increment"
    spread: int = 1
    """How many counters each loop goes round, the first one's number and those after it."""
    lead: int = 0
    """How often each counter is incremented before anything is measured."""
    uncached: bool = False
    """Whether the client forgets what it holds of a counter before each operation."""


async def run(fields: dict[str, Any]) -> None:
    """Be ready, and run what comes."""
    task = Task(**fields)
    loaded = cluster.load(Path(task.cluster))
    async with open_client(loaded, task.client, REGISTRY) as core:
        loops = [loop_of(core, counter, task.operation, task.spread, task.uncached) for counter in task.counters]
        await _prepare(core, task)  # which says what is wrong before anything is measured
        await closed_loop.serve_through(core, loops)


async def _prepare(core: QuClient, task: Task) -> None:
    """Have every counter used, several at a time."""
    left = iter([counter + i for counter in task.counters for i in range(task.spread)])

    async def work() -> None:
        for counter in left:
            for _ in range(1 + task.lead):
                await core.update(_call("increment", counter))

    async with trio.open_nursery() as nursery:
        for _ in range(PREPARING):
            nursery.start_soon(work)


def increment_of(counter: int, step: int | None = None) -> Call:
    """The call that increments a counter."""
    return _call("increment", counter, step)


def fetch_of(counter: int) -> Call:
    """The call that reads a counter."""
    return _call("fetch", counter)


def _call(operation: str, counter: int, argument: int | None = None) -> Call:
    credentials = Credentials(os.getuid(), os.getgid())
    return Call(f"counter.{operation}", ((counter, COUNTER_TYPE),), pack(argument), credentials, home=counter)


def loop_of(
    core: QuClient, counter: int, operation: str, spread: int = 1, uncached: bool = False
) -> closed_loop.Operation:
    """What a loop does each time; the arguments are those of :class:`Task`."""
    call = _call(operation, counter)
    if operation == "fetch":
        return lambda: core.query(call)
    if spread > 1:
        turn = cycle([_call(operation, counter + i) for i in range(spread)])
        return lambda: core.update(next(turn))
    if not uncached:
        return lambda: core.update(call)

    async def afresh() -> None:
        forget(core, counter)
        await core.update(call)

    return afresh


def forget(core: QuClient, obj: int) -> None:
    """Make a client what it would be had it never met an object."""
    core._client._context.cache._objects.pop(obj, None)


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
