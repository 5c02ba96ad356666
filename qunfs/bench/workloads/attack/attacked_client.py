"""The process of a correct client in the attack benchmark.

Before each run, the parent selects one of three workloads.  Operations that are still pending at the end of a run are
cancelled and reported with their waiting time so far.  Under attack, no operation may complete at all.
"""

import sys
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Any, Final

from qunfs.base import garbage_collection
from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import ClientRunReport, LatencyRecorder, Operation, messages, run_schedule, say
from qunfs.bench.harness.metered_service import MeteredService, open_bench
from qunfs.bench.harness.metered_service import Task as ServiceTask
from qunfs.bench.workloads.counters.counter_client import loop_of
from qunfs.bench.workloads.metadata.direct_postmark import PostmarkReplayer
from qunfs.bench.workloads.postmark import postmark_trace

FILES: Final = 50
"""Initial number of files in the PostMark workload."""


class CorrectClientWorkload(StrEnum):
    """The workloads that correct clients can run."""

    CONTESTED = "contested"
    """All correct clients increment the counter that is under attack."""
    OWN = "own"
    """Each correct client increments a private counter."""
    FILES = "files"
    """One client runs PostMark's transactions directly against MetadataService."""


@dataclass(frozen=True, slots=True)
class Task:
    """The parameters of one correct client process."""

    cluster: str
    client: str
    contested: int
    own: int
    has_files: bool


class FirstOperationRecorder(LatencyRecorder):
    """A recorder that includes the first operation of a run, which under attack may be the only one."""

    def note(self, began_ns: int, ended_ns: int) -> None:
        """Record an operation, and start measuring if it ended after the warm-up."""
        if ended_ns >= self._from_ns:
            self.start()
        super().note(began_ns, ended_ns)

    def start(self) -> None:
        """Save the starting values of the statistics, unless they are already saved."""
        if self._before is None:
            self._before = self._now()

    def report(self) -> ClientRunReport:
        """Return the run's report, even if no operation has completed."""
        self.start()
        return super().report()


async def run(fields: dict[str, Any]) -> None:
    """Warm up each workload, report readiness, and then perform the runs that the parent process schedules."""
    task = Task(**fields)
    async with open_bench(ServiceTask(task.cluster, task.client, "postmark")) as bench:
        works = {
            CorrectClientWorkload.CONTESTED: loop_of(bench.core, task.contested, "increment"),
            CorrectClientWorkload.OWN: loop_of(bench.core, task.own, "increment"),
        }
        for use in works.values():
            await use()
        if task.has_files:
            works[CorrectClientWorkload.FILES] = await _transactions(bench)
        garbage_collection.collect_rarely()
        say({"ready": True})
        operations: list[Operation] = []
        async for message in messages():
            if "work" in message:
                operations = [works[CorrectClientWorkload(message["work"])]] if message["work"] in works else []
            else:
                await run_schedule(message, operations, bench.core.statistics, FirstOperationRecorder, patience_s=0.0)


async def _transactions(bench: MeteredService) -> Operation:
    """Create PostMark's initial files, and return a function that runs the next transaction."""
    # Pick a directory that is stored on the lowest-numbered servers, because those are the ones that turn Byzantine.
    directory = PostmarkReplayer(bench, await bench.new_directory("mail", first_server=0))
    batches = postmark_trace.endless(FILES)

    async def transaction() -> None:
        for action in next(batches):
            await directory.do(action)

    await transaction()  # The first batch of actions creates all initial files.
    return transaction


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
