"""The loops that a client process runs.  A *closed loop* starts its next operation as soon as one completes."""

import math
import resource
import sys
import time
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import cache
from multiprocessing.connection import Connection
from typing import Any, Final, Protocol

import trio

from qunfs.host.processes import raise_descriptor_limit
from qunfs.protocol.model.errors import LocalError

STUCK_S: Final = 30.0
"""Seconds without a completed operation, after the end of a run's time, at which the others count as stuck."""
_PROGRESS_NS: Final = 1_000_000_000
_SPARE_DESCRIPTORS: Final = 32
_CLIENT_DESCRIPTORS: Final = 4
"""Number of descriptors that a protocol client needs besides one for each server."""

type Operation = Callable[[], Awaitable[object]]


class ClientUnderTest(Protocol):
    """A protocol client, of Q/U or another protocol."""

    def statistics(self) -> Mapping[str, float]:
        """Return the client's counters."""

    def waiting(self, seconds: float, /) -> str | None:
        """Describe what operations older than ``seconds`` are blocked on, or return None."""


@dataclass
class Load:
    """What a client process can run.  A job may subclass it, to keep state for functions of its own."""

    loops: Sequence[Operation] | Mapping[str, Sequence[Operation]] = ()
    """An operation for each closed loop, or named sets of them.  One may block if it is alone in its set."""
    clients: Sequence[ClientUnderTest] = ()

    def counters(self) -> Counter[str]:
        """Return the sums of the clients' counters."""
        totals = Counter[str]()
        for client in self.clients:
            totals.update(client.statistics())
        return totals


@dataclass(frozen=True, slots=True)
class Order:
    """One run.  Each loop ends after ``seconds``, after ``count`` operations, or by raising StopAsyncIteration."""

    seconds: float = math.inf
    count: int = sys.maxsize
    loops: str = ""
    """The name of the set of loops, if they have names.  A process that lacks the set stays idle."""
    cuts: bool = False
    """True if operations are cancelled when the time is up.  Under attack, none may ever complete."""


@dataclass(slots=True)
class Report:
    """What one process has done in a run.  All operations count, so the costs of each are exact."""

    began: float
    ended: float = 0.0
    latencies_ns: array[int] = field(default_factory=lambda: array("Q"))
    overdue_ns: list[int] = field(default_factory=list)
    """How long the operations had waited that were cancelled at the end."""
    cpu_s: float = 0.0
    rss_mb: float = 0.0
    counters: Counter[str] | None = None


async def run_loops(load: Load, order: Order, until: float) -> Report:
    """Run the loops, at most until a monotonic time.  Raises LocalError if an operation is stuck."""
    operations = load.loops.get(order.loops, ()) if isinstance(load.loops, Mapping) else load.loops
    before = load.counters()
    cpu_before_s = time.process_time()
    report = Report(time.monotonic())
    clock = time.monotonic_ns
    until_ns = until * 1e9
    due_ns = clock() + _PROGRESS_NS

    def deadline() -> float:
        left_s = until - time.monotonic()
        return trio.current_time() + (left_s if order.cuts else STUCK_S + (0 if math.isinf(left_s) else left_s))

    async def loop(operation: Operation) -> None:
        nonlocal due_ns
        for _ in range(order.count):
            began = clock()
            try:
                await operation()
            except StopAsyncIteration:
                return
            except trio.Cancelled:
                report.overdue_ns.append(clock() - began)
                raise
            ended = clock()
            report.latencies_ns.append(ended - began)
            if ended >= until_ns:
                return
            if ended >= due_ns:
                due_ns = ended + _PROGRESS_NS
                scope.deadline = deadline()
                progress(f"{len(report.latencies_ns):,} operations")

    with trio.move_on_at(deadline()) as scope:
        async with trio.open_nursery() as nursery:
            for operation in operations:
                nursery.start_soon(loop, operation)
    if scope.cancelled_caught and not order.cuts:
        waits = filter(None, (client.waiting(0.0) for client in load.clients))
        raise LocalError(next(waits, f"an operation has not ended after {STUCK_S:.0f} s"))
    report.ended = time.monotonic()
    report.cpu_s = time.process_time() - cpu_before_s
    report.rss_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 / 1e6
    report.counters = load.counters() - before if load.clients else None
    return report


@asynccontextmanager
async def connected[ClientT](
    connect: Callable[[str], AbstractAsyncContextManager[ClientT]], names: Sequence[str], servers: int
) -> AsyncIterator[list[ClientT]]:
    """Yield a protocol client for each name.  Raises LocalError if this process cannot have that many connections."""
    raise_descriptor_limit()
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    # A client that runs out of descriptors treats some servers as unreachable, and the run would silently measure only
    # the remaining ones.
    if (needed := len(names) * (servers + _CLIENT_DESCRIPTORS) + _SPARE_DESCRIPTORS) > limit:
        raise LocalError(
            f"it needs {needed} open files, but may have {limit}; give more --processes, or raise ulimit -Hn"
        )
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(connect(name)) for name in names]


def progress(text: str) -> None:
    """Show a line of progress.  It also tells the parent that a long step has not hung."""
    if parent.cache_info().currsize:  # Loops also run in processes that have no such parent.
        parent().send(("progress", text))


@cache
def parent() -> Connection[Any, Any]:
    """Return the connection to the benchmark.  It takes pairs of "progress", "result" or "error", and a value."""
    return Connection(sys.stdin.fileno())
