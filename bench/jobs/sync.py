"""The cost of object sync and of inline repair (Q/U paper, sections 3.5 and 4.3).

Object sync: a replica of the preferred quorum is down while each counter is incremented.  The next increment makes it
fetch the missing version.

Inline repair: a client exits after too few replicas have accepted its increments.  The next increment of each counter
completes the partial update.

That increment is the part "first", and a further one is "again".  The client reads the histories before both.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle
from typing import Annotated, Final

import trio
from msgspec import Meta

from qunfs.admin.health.status_queries import answers_of
from qunfs.bench.cells.launcher import LocalLauncher
from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.checks import require
from qunfs.bench.jobs.counter_calls import increment_of, loop_of
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.jobs.service_calls import Caller, Loops, callers
from qunfs.bench.measure.client_loop import Order
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case, Cell, Fault
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError

_LATE: Final = 1
"""The replica that misses increments.  It is among those that clients contact first, from replica 0 upward."""
_POLL_S: Final = 0.02
_WAIT_SECONDS_MAX: Final = 60.0


@dataclass
class Sync(ProtocolJob):
    """Increments that make a replica catch up, or that repair incomplete updates."""

    faults = frozenset({Fault.HEALTHY})

    count: Annotated[int, Meta(ge=1, le=2000)] = 200
    """Number of counters."""
    repair: bool = False
    """True for inline repair, and False for object sync."""

    @property
    def case(self) -> Case:
        variant = "inline repair" if self.repair else "object sync"
        return Case(workload="sync", operation="increment", variant=variant, settings=frozendict(count=self.count))

    @property
    def needs(self) -> Needs:
        return Needs(is_used_up=True)

    def suits(self, cell: Cell) -> bool:
        """Return whether the job may stop a server of a cell, on this machine."""
        return super().suits(cell) and cell.t != 0 and not cell.hosts

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        n, q = system.cluster.n, system.cluster.quorums.q
        ids = [(FIRST_COUNTER // n + 1 + i) * n for i in range(self.count)]
        launcher = LocalLauncher(system, self.needs.module, ())
        stopped = range(q - 1, n) if self.repair else [_LATE]
        with callers(target, partial(_loops, ids)) as clients:
            # A replica that has missed this increment could not stand in for a slow one, and a repair would then need a
            # barrier.
            clients.ask(_increment_all, ids, self.repair)
            launcher.stop(stopped)
            if self.repair:
                clients.ask(_leave_partial, ids, range(q - 1))
            else:
                clients.ask(_increment_all, ids, False)
        launcher.start(stopped)
        # A restarted replica listens before it serves.  Its start must not count as part of the recovery.
        end = time.monotonic() + _WAIT_SECONDS_MAX
        while not all(status and "stage" not in status and not status["unreached"] for status in target.statuses()):
            require(time.monotonic() < end, f"the restarted replicas do not serve after {_WAIT_SECONDS_MAX:.0f} s")
            time.sleep(_POLL_S)
        with callers(target, partial(_loops, ids)) as clients:
            for part in ("first", "again"):
                clients.run(meter, Order(count=self.count), part=part)


async def _loops(ids: Sequence[int], caller: Caller) -> Loops:
    increments = cycle([loop_of(caller.core, counter, "increment", uncached=True) for counter in ids])
    return {"": [lambda: next(increments)()]}


async def _increment_all(client: Caller, ids: Sequence[int], at_everyone: bool) -> None:
    async with trio.open_nursery() as nursery:
        for counter in ids:
            nursery.start_soon(client.core.update, replace(increment_of(counter), everyone=at_everyone))


async def _leave_partial(client: Caller, ids: Sequence[int], running: Sequence[int]) -> None:
    """Begin an update of each counter, and cancel them when the running replicas, less than a quorum, have them."""

    async def accepted() -> list[int]:
        statuses = await answers_of(client.core, set(running), _WAIT_SECONDS_MAX)
        return [status["method"] for status in statuses if status]

    with trio.move_on_after(_WAIT_SECONDS_MAX):
        before = await accepted()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_increment_all, client, ids, False)
            while any(now - early < len(ids) for early, now in zip(before, await accepted(), strict=True)):  # noqa: ASYNC110 - polls other processes
                await trio.sleep(_POLL_S)
            nursery.cancel_scope.cancel()
        return
    raise LocalError(f"the replicas have not accepted the updates after {_WAIT_SECONDS_MAX:.0f} s")
