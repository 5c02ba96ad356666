"""The process of a correct client in the attack benchmark.

Before each run, the parent selects one of four workloads.  Operations that are still pending at the end of a run are
cancelled and reported with their waiting time so far.  Under attack, no operation may complete at all.
"""

import secrets
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from itertools import cycle
from typing import Any, Final

from qunfs.base import garbage_collection
from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import (
    ClientRunReport,
    LatencyRecorder,
    Operation,
    messages,
    run_schedule,
    send_message,
)
from qunfs.bench.harness.metered_service import MeteredService, open_bench, require_ok
from qunfs.bench.harness.metered_service import Task as ServiceTask
from qunfs.bench.workloads.counters.counter_client import loop_of
from qunfs.bench.workloads.metadata.direct_postmark import PostmarkReplayer
from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.replica.read_leases import QUIET_S

FILES: Final = 50
"""Initial number of files in the PostMark workload."""
_QUIET_DIRECTORIES: Final = 24


class CorrectClientWorkload(StrEnum):
    """The workloads that correct clients can run."""

    CONTESTED = "contested"
    """All correct clients increment the counter that is under attack."""
    OWN = "own"
    """Each correct client increments a private counter."""
    FILES = "files"
    """One client runs PostMark's transactions directly against MetadataService."""
    QUIET = "quiet"
    """One client increments its counter, and in between changes directories so seldom that they can be leased."""


@dataclass(frozen=True, slots=True)
class Task:
    """The parameters of one correct client process."""

    cluster: str
    client: str
    contested: int
    """Id of the counter that is under attack."""
    own: int
    """Id of this client's private counter."""
    has_files: bool
    """Whether this is the one client that also runs the workloads FILES and QUIET."""
    quiet: Sequence[int] = (ROOT,)
    """Ids of the directories that the workload QUIET changes."""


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
            works[CorrectClientWorkload.QUIET] = _with_changes(bench, task.quiet, works[CorrectClientWorkload.OWN])
        garbage_collection.collect_rarely()
        send_message({"ready": True})
        operations: list[Operation] = []
        async for message in messages():
            if "work" in message:
                work = message["work"]
                operations = [works[work]] if work in works else []  # Only one client has FILES and QUIET.
            else:
                await run_schedule(message, operations, bench.core.statistics, FirstOperationRecorder, timeout_s=0.0)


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


async def make_quiet_directories(cluster: str, client: str) -> list[int]:
    """Create the directories of the workload QUIET, and return their ids."""
    async with open_bench(ServiceTask(cluster, client, "mkdir")) as bench:
        names = [f"quiet-{secrets.token_hex(6)}".encode() for _ in range(_QUIET_DIRECTORIES)]
        replies = [await bench.service.mkdir(bench.credentials, ROOT, name, sattr3(mode=0o755)) for name in names]
    for reply in replies:
        require_ok(reply.status, "MKDIR")
    return [reply.obj for reply in replies]


def _with_changes(bench: MeteredService, directories: Sequence[int], increment: Operation) -> Operation:
    """Return a function that increments a counter, and first changes the next directory if that is due."""
    turns = cycle(directories)
    due = 0.0

    async def operation() -> None:
        nonlocal due
        if time.monotonic() >= due:
            changed = await bench.service.setattr(bench.credentials, next(turns), sattr3(mode=0o755))
            require_ok(changed.status, "SETATTR")
            # Replicas grant a read lease only on an object that has been unchanged for QUIET_S.  At this pace, each
            # directory stays unchanged for a little longer than that.
            due = time.monotonic() + 1.2 * QUIET_S / len(directories)
        await increment()

    return operation


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
