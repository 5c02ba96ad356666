"""A correct client beside attackers.

It has three kinds of work and is told before each run which of them to do.  What is not done at the end of a run is
given up, with the time that it has waited: under attack that may be everything.
"""

import sys
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Any, Final

from qunfs.base import garbage_collection
from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import Operation, Recorder, Report, messages, run_schedule, say
from qunfs.bench.harness.metered_service import Bench, open_bench
from qunfs.bench.harness.metered_service import Task as ServiceTask
from qunfs.bench.workloads.counters.counter_client import loop_of
from qunfs.bench.workloads.metadata.direct_postmark import Mailbox
from qunfs.bench.workloads.postmark import postmark_trace

FILES: Final = 50
"""PostMark's files before its transactions."""


class Work(StrEnum):
    """What correct clients do."""

    CONTESTED = "contested"
    """Increment the counter that is attacked, all of them."""
    OWN = "own"
    """Increment counters of their own."""
    FILES = "files"
    """PostMark's transactions at MetadataService: one client only."""


@dataclass(frozen=True, slots=True)
class Task:
    """What one client process is given."""

    cluster: str
    client: str
    contested: int
    own: int
    has_files: bool


class PatientRecorder(Recorder):
    """Counts from the first operation on: there may be no other."""

    def note(self, began_ns: int, ended_ns: int) -> None:
        """An operation has ended."""
        if ended_ns >= self._from_ns:
            self.start()
        super().note(began_ns, ended_ns)

    def start(self) -> None:
        """The measured part has begun."""
        if self._before is None:
            self._before = self._now()

    def report(self) -> Report:
        """All of it."""
        self.start()
        return super().report()


async def run(fields: dict[str, Any]) -> None:
    """Use everything once, be ready, and do what comes."""
    task = Task(**fields)
    async with open_bench(ServiceTask(task.cluster, task.client, "postmark")) as bench:
        works = {
            Work.CONTESTED: loop_of(bench.core, task.contested, "increment"),
            Work.OWN: loop_of(bench.core, task.own, "increment"),
        }
        for use in works.values():
            await use()
        if task.has_files:
            works[Work.FILES] = await _transactions(bench)
        garbage_collection.collect_rarely()
        say({"ready": True})
        operations: list[Operation] = []
        async for message in messages():
            if "work" in message:
                operations = [works[Work(message["work"])]] if message["work"] in works else []
            else:
                await run_schedule(message, operations, bench.core.statistics, PatientRecorder, patience_s=0.0)


async def _transactions(bench: Bench) -> Operation:
    """PostMark's next transaction, over and over; its files are there already."""
    box = Mailbox(bench, await bench.new_directory("mail", first_server=0))  # the first servers are those that lie
    left = postmark_trace.endless(FILES)

    async def transaction() -> None:
        for action in next(left):
            await box.do(action)

    await transaction()  # all files are made in the first one
    return transaction


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
