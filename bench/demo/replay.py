"""Run PostMark's operations through the client library, for a demo on a machine that cannot mount."""

import time
from collections.abc import Callable
from itertools import groupby
from operator import attrgetter

import trio

from qunfs.admin.health.replicas import Suspect, as_suspect
from qunfs.base.exception_groups import main_error
from qunfs.bench.cells.monitor import ReplicaMonitor
from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.direct_postmark import PostmarkReplayer
from qunfs.bench.jobs.postmark_program import STEP_SECONDS, Phase, Progress, Result
from qunfs.bench.jobs.postmark_trace import ActionKind


class PostmarkReplay:
    """A replay of PostMark's metadata operations, without file contents.  One client does all rounds."""

    def __init__(self, client: ReplicaMonitor, files: int, transactions: int) -> None:
        self._client = client
        self._size = files, transactions
        self.statistics = client.core.statistics
        self.waiting = client.core.waiting
        self.suspects: list[Suspect] = []
        """The client's evidence against servers at the end of the last round, in the form that mounts publish."""

    def run(self, on_progress: Callable[[Progress], None]) -> Result:
        """Run one round.  The client's thread calls ``on_progress`` several times a second.  Raises LocalError."""

        async def report() -> None:
            while True:
                on_progress(Progress(Phase.TRANSACTIONS, 0, 0.0))
                await trio.sleep(STEP_SECONDS)

        async def reported() -> Result:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(report)
                result = await self._replay()
                nursery.cancel_scope.cancel()
            return result

        try:
            return trio.from_thread.run(reported, trio_token=self._client.token)
        except ExceptionGroup as errors:
            raise main_error(errors) from None

    async def _replay(self) -> Result:
        """Perform and time each phase, and check the sizes that are read and that no file is left."""
        replayer = PostmarkReplayer(self._client.core, self._client.n)
        errors = []
        seconds = dict.fromkeys((Phase.CREATION, Phase.TRANSACTIONS, Phase.DELETION), 0.0)
        for phase, group in groupby(postmark_trace.actions(*self._size), attrgetter("phase")):
            began = time.monotonic()
            for action in group:
                size = await replayer.do(action)
                if action.kind is ActionKind.READ and size != action.size:
                    errors.append(f"file {action.name} has {size} bytes instead of {action.size}")
            seconds[phase] = time.monotonic() - began
        errors += [f"file {name} is left" for name in await replayer.names()]
        self.suspects = [*map(as_suspect, self._client.core.findings())]
        creation_s, transactions_s, deletion_s = seconds.values()
        return Result(*self._size, replayer.counts(), creation_s, transactions_s, deletion_s, tuple(errors))
