"""What the correct clients do during an attack."""

import time
from collections.abc import Sequence
from enum import StrEnum
from itertools import cycle
from typing import Final

from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.counter_calls import loop_of
from qunfs.bench.jobs.direct_postmark import PostmarkReplayer
from qunfs.bench.jobs.service_calls import Caller, Loops
from qunfs.bench.measure.client_loop import Operation
from qunfs.bench.system import scratch_name
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.replica.read_leases import QUIET_S

_FILES: Final = 50
"""Initial number of files in the PostMark workload."""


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

    @property
    def warm_up(self) -> str:
        """The name of the loops that warm it up."""
        return f"before {self}"


async def correct_loops(contested: int, own: int, quiet: Sequence[int], caller: Caller) -> Loops:
    """Prepare the workloads on two counters.  Only a client with ``quiet`` directories has FILES and QUIET."""
    increment = loop_of(caller.core, own, "increment")
    works = {
        CorrectClientWorkload.CONTESTED: loop_of(caller.core, contested, "increment"),
        CorrectClientWorkload.OWN: increment,
    }
    for use in works.values():
        await use()
    if quiet:
        works[CorrectClientWorkload.QUIET] = _with_changes(caller, quiet, increment)
    loops = {name: [operation] for work, operation in works.items() for name in (work, work.warm_up)}
    # PostMark cannot go on after a cancelled transaction, so its warm-up has files of its own.
    for name in (CorrectClientWorkload.FILES, CorrectClientWorkload.FILES.warm_up) if quiet else ():
        loops[name] = [await _transactions(caller)]
    return loops


async def _transactions(caller: Caller) -> Operation:
    """Create PostMark's initial files, and return a function that runs the next transaction."""
    replayer = PostmarkReplayer(caller.core, caller.n)
    # The service chooses ids at random.  This one makes clients ask the first servers, which are those that may lie.
    while (directory := await caller.mkdir(ROOT, scratch_name())) % caller.n:
        pass
    replayer.directory = directory
    batches = postmark_trace.endless(_FILES)

    async def transaction() -> None:
        for action in next(batches):
            await replayer.do(action)

    await transaction()  # The first batch of actions creates all initial files.
    return transaction


def _with_changes(caller: Caller, directories: Sequence[int], increment: Operation) -> Operation:
    """Return a function that increments a counter, and first changes the next directory if that is due."""
    turns = cycle(directories)
    due = 0.0

    async def operation() -> None:
        nonlocal due
        if time.monotonic() >= due:
            await caller.call(caller.service.setattr, next(turns), sattr3(mode=0o755))
            # Replicas grant a read lease only on an object that has been unchanged for QUIET_S.  At this pace, each
            # directory stays unchanged for a little longer than that.
            due = time.monotonic() + 1.2 * QUIET_S / len(directories)
        await increment()

    return operation
