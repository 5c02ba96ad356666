"""Run several queries for one FUSE request at the same time, so that together they take one round trip."""

from collections.abc import Awaitable, Callable

import trio

from qunfs.client.driver.run_queue import runs_concurrently
from qunfs.fuse_client.binding.interrupts import interruptible, requester

type Job = Callable[[], Awaitable[object]]


async def run_concurrently(*jobs: Job, in_order: bool = False) -> None:
    """Run jobs concurrently, so that they share a round trip.  Raise the error of the first listed job that fails."""
    if len(jobs) < 2:
        for job in jobs:
            await job()
        return
    thread = requester()
    errors = dict[int, Exception]()

    async def run(number: int, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        runs_concurrently.set(True)
        try:
            with interruptible(thread):
                await jobs[number]()
        except Exception as error:
            errors[number] = error

    async with trio.open_nursery() as nursery:
        for number in range(len(jobs)):
            if in_order:  # Each job runs until its first wait before the next begins.
                await nursery.start(run, number)
            else:
                nursery.start_soon(run, number)
    if errors:
        raise errors[min(errors)]
