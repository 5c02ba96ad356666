"""Start load-generating client processes, schedule their runs, and merge their reports."""

import contextlib
import json
import os
import selectors
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from qunfs.base import records
from qunfs.base.own_code import daemon_environment, python_command
from qunfs.bench.harness.closed_loop import STUCK_S, ClientRunReport, Schedule
from qunfs.bench.harness.latencies import unpacked
from qunfs.host.processes import tail_of
from qunfs.protocol.model.errors import LocalError

READY_SECONDS_MAX: Final = 120.0
END_SECONDS_MAX: Final = 5.0
LEAD_S: Final = 0.05
"""Delay between sending a run's start and end times to the client processes and the start of that run."""

Progress = Callable[[int, float], object]
"""A progress callback.  It receives the number of completed operations and the seconds since the run began."""


class _ClientProcess:
    """A handle on one client process, with the latest state that the process has reported."""

    def __init__(self, module: str, task: Mapping[str, Any], log: Path) -> None:
        self.log = log
        with log.open("ab") as errors:
            self.process = subprocess.Popen(
                python_command(*module.split(), str(log.parent)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
                cwd="/",
                env=daemon_environment(),
            )
        self._unread = b""
        self.done = 0
        self.is_ready = False
        self.report: ClientRunReport | None = None
        self.result: Any = None
        self.last_step = ""
        self.send(task)

    def send(self, message: Mapping[str, Any]) -> None:
        """Send a message to the process as one line of JSON."""
        assert self.process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # If the process has exited, read() will report that.
            self.process.stdin.write(json.dumps(message).encode() + b"\n")
            self.process.stdin.flush()

    def read(self) -> None:
        """Read and handle the process's pending messages.  Raises LocalError if it reports an error or has exited."""
        assert self.process.stdout is not None
        data = os.read(self.process.stdout.fileno(), 1 << 20)
        if not data:
            raise LocalError(f"a client process exited unexpectedly: {tail_of(self.log)}")
        *lines, self._unread = (self._unread + data).split(b"\n")
        for line in lines:
            message = records.load(dict[str, Any], line)
            if "error" in message:
                raise LocalError(f"a client process: {message['error']}")
            self.is_ready |= "ready" in message
            self.done = message.get("done", self.done)
            self.last_step = message.get("step", self.last_step)
            self.result = message.get("result", self.result)
            if "report" in message:
                self.report = ClientRunReport(**message["report"])


class ClientProcessGroup:
    """A group of running client processes that are controlled together."""

    def __init__(self, members: Sequence[_ClientProcess]) -> None:
        self._members = members

    @property
    def pids(self) -> list[int]:
        """PIDs of the client processes."""
        return [member.process.pid for member in self._members]

    def first(self, count: int) -> ClientProcessGroup:
        """Return a group of only the first ``count`` processes, so that the others stay idle."""
        return ClientProcessGroup(self._members[:count])

    def begin(self, warm_up_s: float, seconds: float) -> Schedule:
        """Schedule a run that starts in ``LEAD_S`` seconds, send the schedule to all processes, and return it."""
        begin = time.monotonic() + LEAD_S
        schedule = Schedule(begin, begin + warm_up_s, begin + warm_up_s + seconds)
        for member in self._members:
            member.report = None
            member.done = 0
            member.send(asdict(schedule))
        return schedule

    def follow(self, until: float, began: float, on_progress: Progress | None = None) -> None:
        """Handle the processes' messages and report progress until the monotonic time ``until``."""
        while (left := until - time.monotonic()) > 0:
            self._poll(left)
            if on_progress is not None:
                on_progress(sum(member.done for member in self._members), time.monotonic() - began)

    def reports(self, seconds_max: float = STUCK_S + 10.0) -> list[ClientRunReport]:
        """Wait until every process has reported on its run, and return the reports."""
        self._wait(lambda member: member.report is not None, seconds_max, "have not finished")
        return [member.report for member in self._members if member.report is not None]

    def send(self, message: Mapping[str, Any]) -> None:
        """Send a message to all processes."""
        for member in self._members:
            member.send(message)

    def ask(self, message: Mapping[str, Any], seconds_max: float = READY_SECONDS_MAX) -> list[Any]:
        """Send a request to all client processes, wait for their results, and return them."""
        self.send(message)
        self._wait(lambda member: member.result is not None, seconds_max, "have not replied")
        results = [member.result for member in self._members]
        for member in self._members:
            member.result = member.report = None
        return results

    def result(self, on_step: Callable[[str], object]) -> Any:
        """Wait for the result of the group's only process, passing its progress messages to ``on_step``."""
        (member,) = self._members
        while member.result is None:
            self._poll(1.0)
            on_step(member.last_step)
        return member.result

    def wait_ready(self, seconds_max: float = READY_SECONDS_MAX) -> None:
        """Wait until all processes have reported that they are ready."""
        self._wait(lambda member: member.is_ready, seconds_max, "are not ready")

    def _wait(self, holds: Callable[[_ClientProcess], bool], seconds_max: float, what: str) -> None:
        end = time.monotonic() + seconds_max
        while not all(map(holds, self._members)):
            if time.monotonic() > end:
                raise LocalError(f"client processes {what} after {seconds_max:.0f} s: {tail_of(self._members[0].log)}")
            self._poll(1.0)

    def _poll(self, seconds: float) -> None:
        """Wait briefly for output from any process, and handle it."""
        with selectors.DefaultSelector() as selector:
            for member in self._members:
                assert member.process.stdout is not None
                selector.register(member.process.stdout, selectors.EVENT_READ, member)
            for key, _ in selector.select(min(seconds, 0.25)):
                key.data.read()


@contextlib.contextmanager
def client_processes(
    module: str, tasks: Sequence[Mapping[str, Any]], directory: Path, *, wait: bool = True
) -> Iterator[ClientProcessGroup]:
    """Run one ``python -m MODULE DIRECTORY`` process per task for the duration of the ``with`` block.

    The processes log to ``directory``.  It is also on their command lines, so that cleanup can find them after an
    interruption.  If ``wait`` is false, enter the block without waiting for them to be ready.
    """
    members: list[_ClientProcess] = []
    try:
        for number, task in enumerate(tasks):
            members.append(_ClientProcess(module, task, directory / f"client-{number}.log"))
        clients = ClientProcessGroup(members)
        if wait:
            clients.wait_ready()
        yield clients
    finally:
        _stop(members)


def single_run(module: str, task: Mapping[str, Any], directory: Path, on_step: Callable[[str], object]) -> Any:
    """Run one client process that takes its own measurements, and return its result.

    ``on_step`` receives its progress messages.
    """
    with client_processes(module, [task], directory, wait=False) as clients:
        return clients.result(on_step)


def _stop(members: Sequence[_ClientProcess]) -> None:
    """Stop the client processes.  Those that have finished exit when stdin closes, and the others are killed."""
    for member in members:
        assert member.process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            member.process.stdin.close()
    end = time.monotonic() + END_SECONDS_MAX
    for member in members:
        if member.report is None and member.result is None:
            member.process.kill()
        try:
            member.process.wait(max(0.1, end - time.monotonic()))
        except subprocess.TimeoutExpired:
            member.process.kill()
            member.process.wait()
        assert member.process.stdout is not None
        member.process.stdout.close()


class MergedReports:
    """The merged reports of all client processes for one run."""

    def __init__(self, reports: Sequence[ClientRunReport]) -> None:
        self.each_ns = [unpacked(report.latencies) for report in reports]
        """Latencies in nanoseconds, one array per client process."""
        self.overdue_ns = [unpacked(report.overdue) for report in reports]
        """Latencies of the operations that were still running at the end of the run, one array per client process."""
        self.latencies_ns: list[int] = sorted(ns for latencies in self.each_ns for ns in latencies)
        self.done = sum(report.done for report in reports)
        self.cpu_s = sum(report.cpu_s for report in reports)
        self.rss_mb = max(report.rss_bytes for report in reports) / 1e6
        self.counters: Counter[str] = Counter()
        for report in reports:
            self.counters.update(report.counters)
