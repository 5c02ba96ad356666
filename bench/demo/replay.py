"""Run PostMark's operations through the client library, for a demo on a machine that cannot mount."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from queue import Empty, SimpleQueue
from typing import Self

import trio

from qunfs.admin.health.replicas import Suspect, as_suspect
from qunfs.base.exception_groups import main_error
from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.direct_postmark import PostmarkReplayer
from qunfs.bench.jobs.postmark_program import STEP_SECONDS, Phase, Progress, Result
from qunfs.bench.jobs.postmark_trace import ActionKind
from qunfs.bench.system import System
from qunfs.client.driver.client import QuClient, open_client
from qunfs.objects import REGISTRY


class PostmarkReplay:
    """A replay of PostMark's metadata operations, without file contents.  Use it as a context manager.

    The client has its own thread, because the demo's signal handlers raise exceptions, which must not land in trio.
    """

    def __init__(self, system: System, files: int, transactions: int) -> None:
        self._system = system
        self._files = files
        self._transactions = transactions
        self._orders = SimpleQueue[bool]()
        """True for each round that is wanted, and False at the end."""
        self._results = SimpleQueue[Result]()
        self._pool = ThreadPoolExecutor(1)
        self._statistics: dict[str, float] = {}
        self._waiting: str | None = None
        self._stopping = False
        self.suspects: list[Suspect] = []
        """The client's evidence against servers at the end of the last round, in the form that mounts publish."""

    def __enter__(self) -> Self:
        self._running = self._pool.submit(trio.run, self._serve)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping = True
        self._orders.put(False)
        self._pool.shutdown()

    def statistics(self) -> dict[str, float]:
        """Return the client's latest counters."""
        return self._statistics

    def waiting(self) -> str | None:
        """Return a description of what stalled operations are waiting for, or None if there are none."""
        return self._waiting

    def run(self, on_progress: Callable[[Progress], None]) -> Result:
        """Run one round, calling ``on_progress`` several times a second.  Raise LocalError if an operation fails."""
        self._orders.put(True)
        while not self._running.done():
            on_progress(Progress(Phase.TRANSACTIONS, 0, None, 0.0))
            with suppress(Empty):
                return self._results.get(timeout=STEP_SECONDS)
        raise main_error(self._running.exception() or InterruptedError())

    async def _serve(self) -> None:
        """Run the rounds with one client, which thus remembers the liars."""
        system = self._system
        async with open_client(system.cluster, system.clients[0], REGISTRY) as core, trio.open_nursery() as nursery:
            nursery.start_soon(self._publish, core)
            while await trio.to_thread.run_sync(self._orders.get, abandon_on_cancel=True):
                result = await self._replay(core)
                self.suspects = list(map(as_suspect, core.findings()))
                self._results.put(result)
            nursery.cancel_scope.cancel()

    async def _publish(self, core: QuClient) -> None:
        """Copy the client's counters periodically for the main thread.  Raise InterruptedError when asked to stop."""
        while not self._stopping:
            self._statistics = dict(core.statistics())
            self._waiting = core.waiting()
            await trio.sleep(STEP_SECONDS)
        raise InterruptedError

    async def _replay(self, core: QuClient) -> Result:
        """Perform and time each phase, and check the sizes that are read and that no file is left."""
        replayer = PostmarkReplayer(core, self._system.cluster.n)
        errors = []
        seconds = dict.fromkeys((Phase.CREATION, Phase.TRANSACTIONS, Phase.DELETION), 0.0)
        for phase, group in groupby(postmark_trace.actions(self._files, self._transactions), attrgetter("phase")):
            began = time.monotonic()
            for action in group:
                size = await replayer.do(action)
                if action.kind is ActionKind.READ and size != action.size:
                    errors.append(f"file {action.name} has {size} bytes instead of {action.size}")
            seconds[phase] = time.monotonic() - began
        errors += [f"file {name} is left" for name in await replayer.names()]
        creation_s, transactions_s, deletion_s = seconds.values()
        return Result(
            self._files, self._transactions, replayer.counts(), creation_s, transactions_s, deletion_s, tuple(errors)
        )
