"""The client process of ``qunfs bench sync``, which times how replicas catch up on missed updates.

Each measured pass increments every counter only once, because the cost of the first access is what matters.
"""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import trio

from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.metered_service import MeteredService, PhasedRun, open_bench
from qunfs.bench.harness.metered_service import Task as ServiceTask
from qunfs.bench.harness.replicas import ask_all
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.workloads.counters.counter_client import increment_of, loop_of
from qunfs.client.driver.client import QuClient
from qunfs.protocol.model.errors import LocalError

CUT_OFF: Final = "cut off"
"""Message that asks the parent to stop replicas.  The client continues when the parent sends any line."""
POLL_S: Final = 0.02
PARTIAL_SECONDS_MAX: Final = 60.0


@dataclass(frozen=True, slots=True)
class Task:
    """The parameters of one client process.

    ``work`` is "increment" (increment all counters), "partial" (leave an incomplete update on each) or "measure" (time
    the next access to each).
    """

    cluster: str
    client: str
    work: str
    counters: tuple[int, ...]
    running: tuple[int, ...] = ()
    """The replicas that keep running and must accept the partial updates."""


async def run(fields: dict[str, Any]) -> None:
    """Perform the task, and send the result to the parent."""
    task = Task(**fields)
    async with open_bench(ServiceTask(task.cluster, task.client, task.work)) as bench:
        result: Figures = {}
        if task.work == "increment":
            await _increment_all(bench.core, task)
        elif task.work == "partial":
            await _leave_partial(bench.core, task, bench.n)
        else:
            result = await _measure(bench, task)
        closed_loop.send_message({"result": result})


def _increments(core: QuClient, task: Task) -> Iterator[closed_loop.Operation]:
    return (loop_of(core, counter, "increment", uncached=True) for counter in task.counters)


async def _increment_all(core: QuClient, task: Task) -> None:
    async with trio.open_nursery() as nursery:
        for increment in _increments(core, task):
            nursery.start_soon(increment)


async def _leave_partial(core: QuClient, task: Task, n: int) -> None:
    """Leave an incomplete update on each counter.

    Have the parent process stop replicas until less than a quorum runs, and cancel the updates once all running
    replicas have accepted them.
    """
    # First increment each counter at all replicas, not just at its preferred quorum.  A replica that missed this
    # increment could not stand in for a slow one later, and the repair would then need a barrier.
    async with trio.open_nursery() as nursery:
        for counter in task.counters:
            nursery.start_soon(core.update, replace(increment_of(counter), everyone=True))
    before = await ask_all(core, n)
    closed_loop.send_message({"step": CUT_OFF})
    await trio.to_thread.run_sync(sys.stdin.readline)
    async with trio.open_nursery() as nursery:
        for counter in task.counters:
            nursery.start_soon(core.update, increment_of(counter))
        with trio.move_on_after(PARTIAL_SECONDS_MAX) as waiting:
            while not _all_accepted(before, await ask_all(core, n), task):  # noqa: ASYNC110 - polls other processes
                await trio.sleep(POLL_S)
        if waiting.cancelled_caught:
            raise LocalError(f"the replicas have not accepted the updates after {PARTIAL_SECONDS_MAX:.0f} s")
        nursery.cancel_scope.cancel()


def _all_accepted(before: Sequence[Any], now: Sequence[Any], task: Task) -> bool:
    """Return whether each running replica has accepted one update per counter between two lists of statuses."""
    for server in task.running:
        early = before[server]
        late = now[server]
        if early is None or late is None or late["method"] - early["method"] < len(task.counters):
            return False
    return True


def _is_ready(status: dict[str, Any] | None) -> bool:
    """Return whether a replica has finished its startup, during which it reports a "stage", and reaches its peers."""
    return status is not None and "stage" not in status and not status["unreached"]


async def _measure(bench: MeteredService, task: Task) -> Figures:
    """Time the first increment of each counter, and then a second one as the baseline that needs no recovery."""
    # A restarted replica listens before it serves.  Its start must not count as part of the recovery.
    with trio.move_on_after(PARTIAL_SECONDS_MAX) as waiting:
        while not all(map(_is_ready, await ask_all(bench.core, bench.n))):  # noqa: ASYNC110 - polls other processes
            await trio.sleep(POLL_S)
    if waiting.cancelled_caught:
        raise LocalError(f"the restarted replicas do not serve after {PARTIAL_SECONDS_MAX:.0f} s")
    parts = PhasedRun(bench)
    for name in ("first", "again"):
        await parts.measure({"operation": name}, _increments(bench.core, task))
    return parts.figures()


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
