"""The main loop of a load-generating client process.

The process runs *closed loops*: each loop starts its next operation as soon as the previous one completes.  It
exchanges lines of JSON with the parent process.  It receives a *task*, whose fields depend on the workload, and replies
"ready".  It then receives schedules one at a time, and sends a report after each.

Every client process calls :func:`main` with a ``run(task)`` function.  That function connects and then calls
:func:`serve_through`.  If it also handles other messages, it calls :func:`run_schedule` instead.  If it takes its own
measurements, it sends a "result" message.
"""

import contextlib
import json
import resource
import sys
import time
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Protocol

import trio

from qunfs.base import garbage_collection, records
from qunfs.base.exception_groups import main_error
from qunfs.bench.harness.latencies import packed
from qunfs.host.processes import raise_descriptor_limit
from qunfs.protocol.model.errors import LocalError, QunfsError

REPORT_NS: Final = 250_000_000
"""Minimum interval between two progress messages to the parent process."""
STUCK_S: Final = 30.0
"""Seconds after the end of a run at which an unfinished operation counts as stuck."""
_SPARE_DESCRIPTORS: Final = 32
_CLIENT_DESCRIPTORS: Final = 4
"""Number of descriptors that a protocol client needs besides one for each server."""

Operation = Callable[[], Awaitable[object]]
Counters = Callable[[], Mapping[str, float]]


class ClientUnderTest(Protocol):
    """The statistics and diagnostics that a benchmark reads from the protocol client under test, Q/U or another."""

    def statistics(self) -> Mapping[str, float]:
        """Return the client's counters."""

    def waiting(self, seconds: float, /) -> str | None:
        """Describe what operations older than ``seconds`` are blocked on, or return None."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """Monotonic times at which a run starts, its warm-up ends, and its measurement ends."""

    begin: float
    measured_from: float
    until: float


@dataclass(frozen=True, slots=True)
class ClientRunReport:
    """One client process's results for the measured window of a run, which begins after the warm-up.

    Latencies are encoded with :func:`qunfs.bench.harness.latencies.packed`.
    """

    latencies: str
    overdue: str
    """Latencies of the operations that were still running when the measurement ended, at most one per closed loop."""
    cpu_s: float
    rss_bytes: int
    counters: dict[str, float]
    done: int = 0
    """Total number of completed operations, including those outside the measured window."""


class LatencyRecorder:
    """A collector of the latencies, CPU time and counter changes of one client process during the measured window."""

    def __init__(
        self, schedule: Schedule, counters: Counters, progress: Callable[[int], None], *, counts_first: bool = False
    ) -> None:
        """Prepare to record a run.  Unless ``counts_first`` is set, the window's first operation is not counted.

        Its completion only triggers the initial reading of the counters.  That gives accurate costs per operation, but
        understates the throughput of many slow processes.
        """
        self._counts_first = counts_first
        self._from_ns = int(schedule.measured_from * 1e9)
        self.until_ns = int(schedule.until * 1e9)
        self._counters = counters
        self._progress = progress
        self._next_report_ns = int(schedule.begin * 1e9) + REPORT_NS
        self._done = 0
        self.latencies: array[int] = array("Q")
        self.overdue: array[int] = array("Q")
        self._before: tuple[float, dict[str, float]] | None = None
        self._after: tuple[float, dict[str, float]] | None = None

    def note(self, began_ns: int, ended_ns: int) -> None:
        """Record a completed operation."""
        self._done += 1
        if ended_ns >= self._next_report_ns:
            self._next_report_ns = ended_ns + REPORT_NS
            self._progress(self._done)
        if ended_ns < self._from_ns:
            return
        if began_ns < self.until_ns < ended_ns:
            self.overdue.append(ended_ns - began_ns)
        if self._before is None:
            self._before = self._now()
            if not self._counts_first:
                return
        if ended_ns <= self.until_ns:
            self.latencies.append(ended_ns - began_ns)
        elif self._after is None:
            self._after = self._now()

    def cut(self, began_ns: int) -> None:
        """Record a cancelled operation as unfinished at the end of the run, with the time that it has taken so far."""
        self.overdue.append(time.monotonic_ns() - began_ns)

    def _now(self) -> tuple[float, dict[str, float]]:
        return time.process_time(), dict(self._counters())

    def report(self) -> ClientRunReport:
        """Return the latencies and resource usage recorded for the run."""
        cpu_after, after = self._after or self._now()
        cpu_before, before = self._before or (cpu_after, after)
        grown = {name: value - before.get(name, 0) for name, value in after.items()}
        memory = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
        return ClientRunReport(
            packed(self.latencies), packed(self.overdue), cpu_after - cpu_before, memory, grown, self._done
        )


async def closed_loop(operation: Operation, recorder: LatencyRecorder) -> None:
    """Call ``operation`` repeatedly, recording each latency, until the run ends."""
    clock = time.monotonic_ns
    until = recorder.until_ns
    began = clock()
    while began < until:
        try:
            await operation()
        except trio.Cancelled:
            recorder.cut(began)
            raise
        ended = clock()
        recorder.note(began, ended)
        began = ended


async def messages() -> AsyncIterator[dict[str, Any]]:
    """Yield the parent process's messages from stdin until it is closed."""
    while line := await trio.to_thread.run_sync(sys.stdin.readline):
        yield records.load(dict[str, Any], line)


async def run_loops(
    operations: Sequence[Operation], schedule: Schedule, recorder: LatencyRecorder, timeout_s: float
) -> bool:
    """Run one closed loop per operation, and return whether all finished within ``timeout_s`` of the run's end."""
    await trio.sleep(max(0.0, schedule.begin - time.monotonic()))
    with trio.move_on_after(schedule.until - time.monotonic() + timeout_s) as scope:
        async with trio.open_nursery() as nursery:
            for operation in operations:
                nursery.start_soon(closed_loop, operation, recorder)
    return not scope.cancelled_caught


async def run_schedule(
    message: Mapping[str, Any],
    operations: Sequence[Operation],
    counters: Counters = dict,
    recorder_of: Callable[[Schedule, Counters, Callable[[int], None]], LatencyRecorder] = LatencyRecorder,
    timeout_s: float = STUCK_S,
    on_stuck: Callable[[], object] = lambda: None,
) -> None:
    """Perform one run with the start and end times in ``message``, and send the results to the parent process.

    If an operation gets stuck, call ``on_stuck`` first, which may raise an error instead.
    """
    schedule = Schedule(**message)
    recorder = recorder_of(schedule, counters, lambda done: send_message({"done": done}))
    if not await run_loops(operations, schedule, recorder, timeout_s):
        on_stuck()
    send_message({"report": asdict(recorder.report())})


async def serve(operations: Sequence[Operation], counters: Counters, waits_for: Callable[[], str | None]) -> None:
    """Report readiness, and then perform each run that the parent process schedules, until stdin is closed.

    ``waits_for`` supplies the error message if operations get stuck.
    """

    def abort() -> None:
        raise LocalError(waits_for() or f"an operation is still running {STUCK_S:.0f} s after the end of the run")

    send_message({"ready": True})
    async for message in messages():
        await run_schedule(message, operations, counters, on_stuck=abort)


async def serve_through(driver: ClientUnderTest, operations: Sequence[Operation]) -> None:
    """Call :func:`serve` with a protocol client's counters, and run Python's GC as rarely as a mount does."""
    await serve_through_all([driver], operations)


async def serve_through_all(drivers: Sequence[ClientUnderTest], operations: Sequence[Operation]) -> None:
    """Do as :func:`serve_through`, with the sums of several protocol clients' counters."""

    def sums() -> Mapping[str, float]:
        totals = Counter[str]()
        for driver in drivers:
            totals.update(driver.statistics())
        return totals

    garbage_collection.collect_rarely()
    await serve(operations, sums, lambda: next(filter(None, (driver.waiting(0.0) for driver in drivers)), None))


@contextlib.asynccontextmanager
async def connected[ClientT](
    connect: Callable[[str], contextlib.AbstractAsyncContextManager[ClientT]], names: Sequence[str], servers: int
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
    async with contextlib.AsyncExitStack() as stack:
        yield [await stack.enter_async_context(connect(name)) for name in names]


def send_message(message: Mapping[str, Any]) -> None:
    """Send a message to the parent process as one line of JSON."""
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


def main(run: Callable[[dict[str, Any]], Awaitable[None]]) -> int:
    """Read the task from stdin, run it, and return the client process's exit code.

    Send a QunfsError to the parent process as a one-line message.  Let other exceptions end in a traceback.
    """
    task = records.load(dict[str, Any], sys.stdin.readline())
    try:
        trio.run(run, task, strict_exception_groups=True)
    except BaseException as error:
        expected = expected_error(error)
        if expected is None:
            raise
        send_message({"error": str(expected)})
        return 1
    return 0


def expected_error(error: BaseException) -> BaseException | None:
    """Unwrap an exception group, and return its main error if that is a QunfsError, or else None."""
    error = main_error(error)
    return error if isinstance(error, QunfsError) else None
