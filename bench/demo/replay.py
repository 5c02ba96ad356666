"""Run PostMark's operations through the client library, for a demo on a machine that cannot mount."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import groupby
from operator import attrgetter

import trio

from qunfs.admin.health.replicas import Suspect, as_suspect
from qunfs.base.exception_groups import main_error
from qunfs.bench.harness.metered_service import MeteredService, Task, open_bench, require_ok
from qunfs.bench.system import System
from qunfs.bench.workloads.metadata.direct_postmark import PostmarkReplayer
from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.bench.workloads.postmark.postmark import STEP_SECONDS, TENTHS, Phase, Progress, Result
from qunfs.bench.workloads.postmark.postmark_trace import ActionKind
from qunfs.host.processes import POLL_SECONDS
from qunfs.objects.ids import ROOT


class PostmarkReplay:
    """A replay of PostMark's metadata operations, without file contents.

    The client has its own thread, because the demo's signal handlers raise exceptions, which must not land in trio.
    """

    def __init__(self, system: System, files: int, transactions: int) -> None:
        self._task = Task(str(system.cluster.directory), system.clients[0], "postmark")
        self._files = files
        self._transactions = transactions
        self._progress = Progress(Phase.START, 0, None, 0.0)
        self._statistics: dict[str, float] = {}
        self._waiting: str | None = None
        self._stopping = self._paused = False
        self.suspects: list[Suspect] = []
        """The client's evidence against servers at the end of the run, in the form that mounts publish."""

    def pause(self, paused: bool) -> None:
        """Stop or resume the operations.  The client keeps running, so that it can reconnect."""
        self._paused = paused

    def statistics(self) -> dict[str, float]:
        """Return the client's latest counters."""
        return self._statistics

    def waiting(self) -> str | None:
        """Return a description of what stalled operations are waiting for, or None if there are none."""
        return self._waiting

    def run(self, on_progress: Callable[[Progress], None]) -> Result:
        """Run all phases, calling ``on_progress`` several times a second.  Raise LocalError if an operation fails."""
        with ThreadPoolExecutor(1) as pool:
            try:
                running = pool.submit(trio.run, self._run)
                while wait([running], STEP_SECONDS / 4).not_done:
                    on_progress(self._progress)
                on_progress(self._progress)
                return running.result()
            except BaseExceptionGroup as group:
                raise main_error(group) from None
            finally:
                self._stopping = True

    async def _run(self) -> Result:
        async with open_bench(self._task) as bench, trio.open_nursery() as nursery:
            nursery.start_soon(self._publish, bench)
            result = await self._replay(bench)
            self._statistics = dict(bench.core.statistics())
            self.suspects = list(map(as_suspect, bench.core.findings()))
            nursery.cancel_scope.cancel()
        return result

    async def _publish(self, bench: MeteredService) -> None:
        """Copy the client's counters periodically for the main thread.  Raise InterruptedError when asked to stop."""
        while not self._stopping:
            self._statistics = dict(bench.core.statistics())
            self._waiting = bench.core.waiting()
            await trio.sleep(STEP_SECONDS)
        raise InterruptedError

    async def _replay(self, bench: MeteredService) -> Result:
        """Perform and time each phase, and check the sizes that are read and that no file is left."""
        replayer = PostmarkReplayer(bench, ROOT)
        errors = []
        seconds = dict.fromkeys((Phase.CREATION, Phase.TRANSACTIONS, Phase.DELETION), 0.0)
        tenths = 0
        for phase, group in groupby(postmark_trace.actions(self._files, self._transactions), attrgetter("phase")):
            began = time.monotonic()
            for number, action in enumerate(group):
                share = number / self._files if phase is Phase.CREATION else None
                if action.transaction is not None:
                    share = action.transaction / self._transactions
                    tenths = 1 + int(share * TENTHS)
                self._progress = Progress(phase, tenths, share, time.monotonic() - began)
                while self._paused:  # noqa: ASYNC110 - another thread sets it
                    await trio.sleep(POLL_SECONDS)
                size = await replayer.do(action)
                if action.kind is ActionKind.READ and size != action.size:
                    errors.append(f"file {action.name} has {size} bytes instead of {action.size}")
            seconds[phase] = time.monotonic() - began
        listing = await bench.service.page(bench.credentials, ROOT, 0, 4096)
        require_ok(listing.status, "READDIR")
        errors += [
            f"file {entry.name.decode()} is left" for entry in listing.entries if entry.name not in (b".", b"..")
        ]
        self._progress = Progress(Phase.REPORT, tenths, None, 0.0)
        creation_s, transactions_s, deletion_s = seconds.values()
        return Result(
            self._files, self._transactions, replayer.counts(), creation_s, transactions_s, deletion_s, tuple(errors)
        )
