"""Start client processes, and time their loops.  Each runs :mod:`qunfs.bench.measure.client_program`."""

import math
import subprocess
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from typing import Any, Final

from qunfs.base.own_code import daemon_environment, python_command
from qunfs.bench.cells.target import OnStep
from qunfs.bench.measure.client_loop import Load, Order, Report, run_loops
from qunfs.bench.measure.meter import Meter, Timed
from qunfs.bench.rows import Case
from qunfs.host.processes import tail_of
from qunfs.protocol.model.errors import LocalError

PROGRAM: Final = "qunfs.bench.measure.client_program"
SILENT_SECONDS_MAX: Final = 120.0
_END_SECONDS_MAX: Final = 5.0
_SLICE_WARM_UP_S: Final = 0.01
"""Before a time slice, the servers have been idle and other clusters have filled the processor's caches."""

type Opener = Callable[[], AbstractAsyncContextManager[Load]]
"""A ``functools.partial`` of a module's async context manager.  It is pickled, and runs in the client process."""


@dataclass(slots=True)
class Clients:
    """Running client processes.  All methods raise LocalError if one fails, exits or hangs."""

    _pipes: list[Connection[Any, Any]]
    _log: Path
    done: int = 0
    """The operations that have completed in all runs, warm-ups included."""
    is_busy: bool = True

    def run(
        self, meter: Meter, order: Order, warm_up: float = 0.0, part: str = "", case: Case | None = None
    ) -> tuple[Timed, list[Report]]:
        """Warm up for some seconds, and then time a run.  Return its figures, and the report of each process."""
        if warm_up:
            self.untimed(replace(order, seconds=warm_up), meter.progress)
        with meter.timed(part, case) as timed:
            reports = self.untimed(order, meter.progress)
        timed.operations, timed.seconds = _work_of(reports)
        # Otherwise an operation that is starved until the end would not show.
        timed.latencies_ns = [ns for report in reports for ns in (*report.latencies_ns, *report.overdue_ns)]
        timed.client_cpu_s = sum(report.cpu_s for report in reports)
        timed.client_mb = max(report.rss_mb for report in reports)
        counters = [report.counters for report in reports if report.counters is not None]
        timed.counters = sum(counters, Counter[str]()) if counters else None
        return timed, reports

    def slice(self, meter: Meter, order: Order) -> None:
        """Do one run of a sliced job."""
        self.untimed(replace(order, seconds=_SLICE_WARM_UP_S))
        meter.slice(*_work_of(self.untimed(order)))

    def untimed(self, order: Order, on_progress: OnStep = str) -> list[Report]:
        """Run the loops without a meter, and return the report of each process."""
        patience_s = SILENT_SECONDS_MAX + (0 if math.isinf(order.seconds) else order.seconds)
        until = time.monotonic() + order.seconds
        reports = self.ask(run_loops, order, until, on_progress=on_progress, patience_s=patience_s)
        self.done += sum(len(report.latencies_ns) for report in reports)
        return reports

    def ask[T](
        self,
        function: Callable[..., Awaitable[T]],
        *arguments: object,
        on_progress: OnStep = str,
        patience_s: float = SILENT_SECONDS_MAX,
    ) -> list[T]:
        """Call a module's ``async function(load, *arguments)`` in each process, and return the results."""
        return self.exchange([(function, arguments)] * len(self._pipes), on_progress, patience_s)

    def exchange(self, messages: Sequence[object], on_progress: OnStep, patience_s: float) -> list[Any]:
        """Send each process its message, and return their results.  They may be silent for ``patience_s``."""
        self.is_busy = True
        for pipe, message in zip(self._pipes, messages, strict=True):
            with suppress(ConnectionError):  # Reading tells why the process has exited.
                pipe.send(message)
        results: dict[object, Any] = {}
        while pending := [pipe for pipe in self._pipes if pipe not in results]:
            ready: list[Any] = wait(pending, patience_s)
            if not ready:
                raise LocalError(f"a client process has not replied after {patience_s:.0f} s: {tail_of(self._log)}")
            try:
                kind, value = ready[0].recv()
            except EOFError, ConnectionError:
                raise LocalError(f"a client process exited unexpectedly: {tail_of(self._log)}") from None
            if kind == "error":
                raise LocalError(f"a client process: {value}")
            if kind == "result":
                results[ready[0]] = value
            elif ready[0] is pending[0]:
                on_progress(value + " in one client process" * (len(self._pipes) > 1))
        self.is_busy = False
        return [results[pipe] for pipe in self._pipes]


def _work_of(reports: Sequence[Report]) -> tuple[int, float]:
    """Return the completed operations of a run, and the time from the start of the first to the end of the last."""
    seconds = max(report.ended for report in reports) - min(report.began for report in reports)
    return sum(len(report.latencies_ns) for report in reports), seconds


@contextmanager
def client_processes(
    openers: Sequence[Opener], directory: Path, on_progress: OnStep = str, *, program: str = PROGRAM
) -> Iterator[Clients]:
    """Run a process for each opener, and enter the block when all have opened their loads.

    They log to ``directory``.  It is also on their command lines, so that cleanup finds them after an interruption.
    """
    log = directory / "clients.log"
    pipes: list[Connection[Any, Any]] = []
    clients = Clients(pipes, log)

    def stop(process: subprocess.Popen[bytes]) -> None:
        for pipe in pipes:
            pipe.close()
        with suppress(subprocess.TimeoutExpired):
            process.wait(0 if clients.is_busy else _END_SECONDS_MAX)
        process.kill()
        process.wait()

    with ExitStack() as stack:
        for _ in openers:
            ours, theirs = Pipe()
            pipes.append(ours)
            with theirs, log.open("ab") as output:
                process = subprocess.Popen(
                    python_command(*program.split(), str(directory)),
                    stdin=theirs.fileno(),
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                    cwd="/",
                    env=daemon_environment(),
                )
                stack.callback(stop, process)
        clients.exchange(openers, on_progress, SILENT_SECONDS_MAX)
        yield clients
