"""The replicas of a system as the measuring code sees them: process numbers, and what each says of itself."""

import contextlib
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

import trio

from qunfs.bench.harness.closed_loop import expected_error
from qunfs.bench.harness.document import Figures
from qunfs.bench.system import System
from qunfs.cluster import Cluster
from qunfs.driver.client import QuClient, open_client
from qunfs.health import asking
from qunfs.host import processes
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Answer, Call

ANSWER_SECONDS_MAX: Final = 10.0
START_SECONDS_MAX: Final = 30.0

Opened = contextlib.AbstractAsyncContextManager[QuClient]


class Replicas:
    """Made by :func:`observed`; asks through a client of its own, in a thread."""

    def __init__(self, system: System, core: QuClient, token: trio.lowlevel.TrioToken) -> None:
        self._system, self._core, self._token = system, core, token
        self.answer_seconds_max = ANSWER_SECONDS_MAX
        """How long a replica may take to say how it is; shorter where some are not expected to."""
        self.dead: set[int] = set()
        """Those that were killed, and are not asked."""

    @property
    def n(self) -> int:
        """How many."""
        return self._system.cluster.n

    @property
    def q(self) -> int:
        """How many of them an operation goes to."""
        return self._system.cluster.quorums.q

    def pids(self) -> list[int]:
        """Their process numbers; 0 for one that does not run."""
        return [processes.replica_pid(self._system.cluster, server) or 0 for server in range(self.n)]

    def ask(self) -> list[dict[str, Any] | None]:
        """What each counts; None for one that does not answer in time."""
        if not self._system.is_temporary:  # one may be down, and is not waited for at each look
            return trio.from_thread.run(asking.ask_all, self._core, trio_token=self._token)
        alive, seconds = set(range(self.n)) - self.dead, self.answer_seconds_max
        return trio.from_thread.run(asking.answers_of, self._core, alive, seconds, trio_token=self._token)

    def query(self, call: Call) -> Answer:
        """The answer to a query.  Raises LocalError when there is none in time."""

        async def ask() -> Answer:
            with trio.move_on_after(self.answer_seconds_max):
                return (await self._core.query(call))[0]
            raise LocalError(f"the replicas have not answered a query after {self.answer_seconds_max:.0f} s")

        return trio.from_thread.run(ask, trio_token=self._token)

    def run(self, work: Callable[[QuClient], Awaitable[None]]) -> None:
        """Do something with the client, while this thread can be interrupted."""
        trio.from_thread.run(work, self._core, trio_token=self._token)


async def ask_all(core: QuClient, n: int, seconds_max: float = ANSWER_SECONDS_MAX) -> list[dict[str, Any] | None]:
    """What each replica says of itself; None for one that does not answer in time."""
    return await asking.answers_of(core, range(n), seconds_max)


@contextlib.contextmanager
def observed(system: System, opened: Opened | None = None) -> Iterator[Replicas]:
    """The replicas of a system that runs, for the block.  Raises LocalError when they cannot be asked.

    ``opened`` is the client to ask with; by default one of ours.
    """
    started = threading.Event()
    made: list[Replicas] = []
    failed: list[BaseException] = []
    ended: list[trio.Event] = []

    async def observe() -> None:
        async with opened or open_client(system.cluster, system.clients[0], REGISTRY) as core:
            made.append(Replicas(system, core, trio.lowlevel.current_trio_token()))
            ended.append(trio.Event())
            started.set()
            await ended[0].wait()

    def run() -> None:
        try:
            trio.run(observe)
        except BaseException as error:
            failed.append(expected_error(error) or error)
        finally:
            started.set()

    thread = threading.Thread(target=run, name="observer", daemon=True)
    thread.start()
    try:
        if not started.wait(START_SECONDS_MAX) or not made:
            raise LocalError(f"the replicas cannot be asked how they are: {failed[0] if failed else 'no answer'}")
        yield made[0]
    finally:
        if made:
            with contextlib.suppress(trio.RunFinishedError):
                made[0]._token.run_sync_soon(ended[0].set)
        thread.join(START_SECONDS_MAX)


def configuration(system: System, workload: str, **more: object) -> Figures:
    """What a record of a system is of."""
    quorums = system.cluster.quorums
    levels = {"b": quorums.b, "t": quorums.t, "n": quorums.n, "q": quorums.q}
    return {
        "workload": workload,
        "operation": "",
        "variant": "normal",
        **levels,
        "contents": "replicated" if system.cluster.replicates_contents else "local",
        "delay_ms": system.delay_ms,
        "cluster": None if system.is_temporary else str(system.cluster.directory),
        **more,
        "durability": system.durability,
    }


def running(system: System) -> Sequence[int]:
    """Process numbers of the replicas that run."""
    return running_pids(system.cluster)


def running_pids(made: Cluster) -> list[int]:
    """The same of a cluster."""
    return [pid for server in range(made.n) if (pid := processes.replica_pid(made, server)) is not None]
