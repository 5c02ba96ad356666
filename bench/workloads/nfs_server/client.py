"""The client process of the NFS server benchmark: ``python -m qunfs.bench.workloads.nfs_server.client DIR``.

Starting many clients takes longer than a run, so each process is reused for all runs.  The parent first sends the
client's number, and then three messages per run: a :class:`Job`, a schedule, and a request to report the files that the
client left in the directory.
"""

import contextlib
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import LatencyRecorder, run_schedule, send_message
from qunfs.bench.workloads.nfs_server.over_fuse import FuseDirectoryClient
from qunfs.bench.workloads.nfs_server.over_nfs import Address, NfsDirectoryClient
from qunfs.bench.workloads.nfs_server.workloads import Directory, Worker


@dataclass(frozen=True, slots=True)
class Job:
    """An operation to repeat in ``directory``, under ``top``: an NFS export if ``address`` is set, else a mount."""

    address: Address | None
    top: str
    directory: str
    operation: str
    files: int


def opened(address: Address | None, top: str) -> contextlib.closing[Directory]:
    """Open the root of an NFS export, or of a mount if ``address`` is None, as a context manager."""
    if address:
        return contextlib.closing(NfsDirectoryClient(Address(*address), top))
    return contextlib.closing(FuseDirectoryClient(top))


async def run(task: dict[str, Any]) -> None:
    """Report readiness, and then run the jobs that the parent sends."""
    send_message({"ready": True})
    messages = closed_loop.messages()
    async for message in messages:
        worker = await _work(Job(**message), task["number"], messages)
        send_message({"result": {"sizes": worker.sizes, "updates": worker.updates}})


async def _work(job: Job, number: int, messages: AsyncIterator[dict[str, Any]]) -> Worker:
    with opened(job.address, job.top) as directory:
        for name in job.directory.split("/"):
            directory.enter(name)
        worker = Worker(directory, number, job.files)
        once = worker.prepare(job.operation)
        send_message({"result": "prepared"})

        async def operation() -> None:  # Blocking is harmless, because this process runs only one operation at a time.
            once()

        await run_schedule(await anext(messages), [operation], recorder_of=partial(LatencyRecorder, counts_first=True))
        await anext(messages)
    return worker


if __name__ == "__main__":
    sys.exit(closed_loop.main(run))
