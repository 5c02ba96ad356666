"""Monitor a cluster's replicas during a benchmark: find their PIDs and fetch their status counters."""

import contextlib
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from typing import Any, Final

import trio

from qunfs.admin.health import status_queries
from qunfs.base.exception_groups import main_error
from qunfs.bench.system import System
from qunfs.client.driver.client import QuClient, open_client
from qunfs.host import processes
from qunfs.objects import REGISTRY
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import LocalError

ANSWER_SECONDS_MAX: Final = 10.0
START_SECONDS_MAX: Final = 30.0
_PINGS: Final = 5

Opened = contextlib.AbstractAsyncContextManager[QuClient]


class ReplicaMonitor:
    """A blocking interface to a cluster's replicas, created by :func:`observed`.

    It uses a dedicated client that runs in a background thread.
    """

    def __init__(self, system: System, core: QuClient, token: trio.lowlevel.TrioToken) -> None:
        self.system = system
        self.n = system.cluster.n
        self.q = system.cluster.quorums.q
        """Number of replicas that each operation is sent to.  Throughput projections divide by this."""
        self.core = core
        self.token = token
        self.answer_seconds_max = ANSWER_SECONDS_MAX
        """Timeout for a replica's reply.  Benchmarks lower it when they expect some replicas not to reply."""
        self.dead: set[int] = set()
        """Indexes of the replicas that were killed on purpose.  They get no status requests."""

    def forget(self) -> None:
        """Watch no replicas from now on.  A resize replaces them all, so two samples could not be compared."""
        self.n = 0

    def pids(self) -> list[int]:
        """Return each replica's PID, or 0 for a replica that is not running on this machine."""
        return [processes.replica_pid(self.system.cluster, server) or 0 for server in range(self.n)]

    def ask(self) -> list[dict[str, Any] | None]:
        """Return each replica's status counters, or None for a replica that does not reply in time."""
        if not self.n:
            return []
        # A user's cluster may have a server down, so avoid waiting out the full timeout at every sample.
        if not self.system.is_temporary:
            return trio.from_thread.run(status_queries.ask_all, self.core, trio_token=self.token)
        alive = set(range(self.n)) - self.dead
        seconds = self.answer_seconds_max
        return trio.from_thread.run(status_queries.answers_of, self.core, alive, seconds, trio_token=self.token)

    def round_trip_ms(self) -> float | None:
        """Return the time of the fastest of a few status requests, or None if none is answered."""
        alive = [server for server, status in enumerate(self.ask()) if status]
        each_ms = []
        for server in (alive * _PINGS)[:_PINGS]:
            began = time.monotonic()
            if trio.from_thread.run(self.core.server_status, server, self.answer_seconds_max, trio_token=self.token):
                each_ms.append(round((time.monotonic() - began) * 1000, 3))
        return min(each_ms, default=None)

    def query(self, call: Call) -> Answer:
        """Run a query and return its answer.  Raises LocalError on timeout."""

        async def ask() -> Answer:
            with trio.move_on_after(self.answer_seconds_max):
                return (await self.core.query(call))[0]
            raise LocalError(f"the replicas have not answered a query after {self.answer_seconds_max:.0f} s")

        return trio.from_thread.run(ask, trio_token=self.token)

    def run[T](self, work: Callable[[QuClient], Awaitable[T]]) -> T:
        """Run ``work`` with the client in the background thread, and wait for it.  The wait can be interrupted."""
        return trio.from_thread.run(work, self.core, trio_token=self.token)


@contextlib.contextmanager
def observed(system: System, opened: Opened | None = None) -> Iterator[ReplicaMonitor]:
    """Connect to a running cluster from a background thread, and yield a :class:`ReplicaMonitor`.

    ``opened`` is an async context manager for the client to use, by default a Q/U client.  Raises LocalError if the
    client cannot be started.
    """
    started: Future[ReplicaMonitor] = Future()
    has_ended = trio.Event()

    async def observe() -> None:
        async with opened or open_client(system.cluster, system.clients[0], REGISTRY) as core:
            started.set_result(ReplicaMonitor(system, core, trio.lowlevel.current_trio_token()))
            await has_ended.wait()

    def run() -> None:
        try:
            trio.run(observe)
        except BaseException as error:
            if not started.done():
                started.set_exception(main_error(error))

    thread = threading.Thread(target=run, name="observer", daemon=True)
    thread.start()
    try:
        monitor = started.result(START_SECONDS_MAX)
    except Exception as error:
        raise LocalError(f"cannot query the replicas' status: {str(error) or 'no answer'}") from error
    try:
        yield monitor
    finally:
        with contextlib.suppress(trio.RunFinishedError):
            monitor.token.run_sync_soon(has_ended.set)
        thread.join(START_SECONDS_MAX)
