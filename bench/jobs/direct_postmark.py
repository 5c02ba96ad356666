"""Replay PostMark's actions as the MetadataService calls that a mount would make, without kernel or file data."""

from collections import Counter
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from operator import attrgetter

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.checks import require
from qunfs.bench.jobs.postmark import PostMark, case_of, record
from qunfs.bench.jobs.postmark_program import Counts, Phase, Result, require_size
from qunfs.bench.jobs.postmark_trace import Action, ActionKind
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.jobs.service_calls import Caller, Loops, callers
from qunfs.bench.measure.client_loop import Order
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case
from qunfs.bench.system import scratch_name
from qunfs.client.driver.client import QuClient
from qunfs.nfs.types import nfs_fh3
from qunfs.objects.ids import ROOT


@dataclass
class DirectPostMark(ProtocolJob):
    """PostMark's operations on names and attributes, replayed through the client library without a mount."""

    files: int = PostMark.files
    transactions: int = PostMark.transactions

    @property
    def case(self) -> Case:
        return replace(case_of(self.files, self.transactions), variant="direct")

    def check(self) -> None:
        require_size(self.files, self.transactions)
        postmark_trace.counts(self.files, self.transactions)

    def run(self, target: Target, meter: Meter) -> None:
        require(not target.system.cluster.replicates_contents, "the replay stores no data: give --contents local")
        name = scratch_name()
        with callers(target, partial(_phases, name, self.files, self.transactions)) as client:
            (creation,) = client.untimed(Order(loops=Phase.CREATION), meter.progress)
            timed, _ = client.run(meter, Order(loops=Phase.TRANSACTIONS))
            (deletion,) = client.untimed(Order(loops=Phase.DELETION), meter.progress)
            client.ask(_remove_empty, name)
        # A transaction does nothing if its file and PostMark's table are both full.
        numbers = {action.transaction for action in postmark_trace.actions(self.files, self.transactions)} - {None}
        require(timed.operations == len(numbers), f"the replay has ended after {timed.operations} transactions")
        timed.operations = self.transactions
        counts = postmark_trace.counts(self.files, self.transactions)
        seconds = creation.ended - creation.began, timed.seconds, deletion.ended - deletion.began
        record(timed, Result(self.files, self.transactions, counts, *seconds, errors=()))


async def _phases(name: str, files: int, transactions: int, caller: Caller) -> Loops:
    """Return a loop for each phase.  Its operations are the transactions, or else the single actions."""
    replayer = PostmarkReplayer(caller.core, caller.n)
    replayer.directory = await caller.mkdir(ROOT, name)

    async def steps(actions: Iterable[Action]) -> AsyncIterator[None]:
        for _, step in groupby(actions, lambda action: action if action.transaction is None else action.transaction):
            for action in step:
                await replayer.do(action)
            yield

    phases = groupby(postmark_trace.actions(files, transactions), attrgetter("phase"))
    return {phase: [steps([*actions]).__anext__] for phase, actions in phases}


async def _remove_empty(caller: Caller, name: str) -> None:
    await caller.call(caller.service.rmdir, ROOT, name.encode())


class PostmarkReplayer(Caller):
    """Replays PostMark's actions in ``directory``, which at first is the root."""

    def __init__(self, core: QuClient, n: int) -> None:
        super().__init__(core, n)
        self.directory: nfs_fh3 = ROOT
        self._files: dict[str, nfs_fh3] = {}
        self._done = Counter[ActionKind]()

    def counts(self) -> Counts:
        """Return the number of actions of each kind so far, as in PostMark's report."""
        return postmark_trace.as_counts(self._done)

    async def names(self) -> list[str]:
        """Return the first of the names in the directory."""
        listing = await self.call(self.service.page, self.directory, 0, 4096)
        return [entry.name.decode() for entry in listing.entries if entry.name not in (b".", b"..")]

    async def do(self, action: Action) -> int | None:
        """Make the calls that a mount would make for an action.  For a read or append, return the size seen at open."""
        self._done[action.kind] += 1
        if action.kind is ActionKind.CREATE:
            self._files[action.name] = await self.create(self.directory, action.name)
            await self._wrote(action)
        elif action.kind is ActionKind.DELETE:
            await self.call(self.service.remove, self.directory, action.name.encode(), self._files.pop(action.name))
        else:
            opened = await self.call(self.service.getattr, self._files[action.name])
            if action.kind is ActionKind.APPEND:
                await self._wrote(action)
            return opened.obj_attributes.size if opened.obj_attributes else None
        return None

    async def _wrote(self, action: Action) -> None:
        await self.wrote(self._files[action.name], action.size)
