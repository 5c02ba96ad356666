"""A correct client beside attackers: ``python -m qunfs.bench.attacked_client DIR``, told its task in JSON.

It has three kinds of work and is told before each run which of them to do.  What is not done at the end of a run is
given up, with the time that it has waited: under attack that may be everything.
"""

import secrets
import sys
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from enum import StrEnum
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from qunfs import cluster
from qunfs.base import garbage_collection
from qunfs.bench import postmark_trace
from qunfs.bench.counter_client import increment_of
from qunfs.bench.direct_postmark import Mailbox
from qunfs.bench.measuring import closed_loop
from qunfs.bench.measuring.closed_loop import Operation, Recorder, Schedule, messages, run_loops, say
from qunfs.bench.metered_service import Bench, sound
from qunfs.bench.metered_service import Task as ServiceTask
from qunfs.bench.postmark_trace import Action
from qunfs.driver.client import QuClient, open_client
from qunfs.nfs.types import nfs_fh3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT

FILES: Final = 50
"""PostMark's files before its transactions."""
_ENDLESS: Final = 1 << 40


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


async def run(fields: dict[str, Any]) -> None:
    """Use everything once, be ready, and do what comes."""
    task = Task(**fields)
    loaded = cluster.load(Path(task.cluster))
    async with open_client(loaded, task.client, REGISTRY) as core:
        works = {Work.CONTESTED: _increments(core, task.contested), Work.OWN: _increments(core, task.own)}
        for use in works.values():
            await use()
        if task.has_files:
            bench = Bench(loaded, core, ServiceTask(task.cluster, task.client, "postmark"))
            works[Work.FILES] = await _transactions(bench)
        garbage_collection.collect_rarely()
        say({"ready": True})
        operations: list[Operation] = []
        async for message in messages():
            if "work" in message:
                operations = [works[Work(message["work"])]] if message["work"] in works else []
                continue
            schedule = Schedule(**message)
            recorder = PatientRecorder(schedule, core.statistics, lambda done: say({"done": done}))
            await run_loops(operations, schedule, recorder, 0.0)
            recorder.start()
            say({"report": asdict(recorder.report())})


def _increments(core: QuClient, counter: int) -> Operation:
    call = increment_of(counter)
    return lambda: core.update(call)


async def _transactions(bench: Bench) -> Operation:
    """PostMark's next transaction, over and over; its files are there already."""
    box = Mailbox(bench, await _directory(bench))
    left = _groups()

    async def transaction() -> None:
        for action in next(left):
            await box.do(action)

    await transaction()  # all files are made in the first one
    return transaction


async def _directory(bench: Bench) -> nfs_fh3:
    """A new directory that prefers the first servers, as the counters do: these are the ones that lie."""
    while True:
        name = f"mail-{secrets.token_hex(6)}".encode()
        made = await bench.service.mkdir(bench.credentials, ROOT, name, sattr3(mode=0o755))
        sound(made.status, "MKDIR")
        if made.obj % bench.n == 0:
            return made.obj


def _groups() -> Iterator[list[Action]]:
    """The creation of all files, then each transaction; the same again when PostMark has run out of files."""
    while True:
        for _, together in groupby(postmark_trace.actions(FILES, _ENDLESS), lambda action: action.transaction):
            yield list(together)


def main() -> int:
    """Be a client process."""
    return closed_loop.main(run)


if __name__ == "__main__":
    sys.exit(main())
