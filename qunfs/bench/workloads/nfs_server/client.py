"""A client process: ``python -m qunfs.bench.workloads.nfs_server.client DIR``, told its number.

Starting many of them takes longer than a run, so each serves all runs.  A run is three messages: a :class:`Job`, a
schedule, and the question what it has left in the directory.
"""

import contextlib
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import Recorder, run_schedule, say
from qunfs.bench.workloads.nfs_server.over_fuse import OverFuse
from qunfs.bench.workloads.nfs_server.over_nfs import Address, OverNfs
from qunfs.bench.workloads.nfs_server.workloads import Directory, Worker


@dataclass(frozen=True, slots=True)
class Job:
    """An operation in a ``directory`` below ``top``, which is an export if there is an address, or else a mount."""

    address: Address | None
    top: str
    directory: str
    operation: str
    files: int


def opened(address: Address | None, top: str) -> contextlib.closing[Directory]:
    """The top of an export or a mount."""
    return contextlib.closing(OverNfs(Address(*address), top) if address else OverFuse(top))


async def run(task: dict[str, Any]) -> None:
    """Be ready, and run what comes."""
    say({"ready": True})
    messages = closed_loop.messages()
    async for message in messages:
        worker = await _work(Job(**message), task["number"], messages)
        say({"result": {"sizes": worker.sizes, "updates": worker.updates}})


async def _work(job: Job, number: int, messages: AsyncIterator[dict[str, Any]]) -> Worker:
    with opened(job.address, job.top) as directory:
        for name in job.directory.split("/"):
            directory.enter(name)
        worker = Worker(directory, number, job.files)
        once = worker.prepare(job.operation)
        say({"result": "prepared"})

        async def operation() -> None:  # it blocks: this is the process's only loop
            once()

        await run_schedule(await anext(messages), [operation], recorder_of=partial(Recorder, counts_first=True))
        await anext(messages)
    return worker


if __name__ == "__main__":
    sys.exit(closed_loop.main(run))
