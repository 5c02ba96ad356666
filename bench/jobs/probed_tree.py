"""Load a tree, time qunfs commands as parts of a run while a probe works on a mount, and check the tree.

The *probe* is a thread that changes a few files of its own, and times each transaction.  The operations of a part are
the files of the tree, so its costs are those for one file.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import Final, NamedTuple

from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs import tree_loader
from qunfs.bench.jobs.children import Child, running
from qunfs.bench.jobs.churn import ChurnWorkload
from qunfs.bench.jobs.whole_cluster import fixed_loop_s
from qunfs.bench.measure.meter import Meter, Timed, per
from qunfs.bench.system import command_line, processes_of
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

_PROBE: Final = "probe"
_PROBE_FILES: Final = 50
_POLL_S: Final = 0.05
_WAIT_MAX_S: Final = 600.0


class Span(NamedTuple):
    """An interval on the monotonic clock."""

    began: float
    ended: float

    @property
    def seconds(self) -> float:
        return self.ended - self.began


@dataclass(slots=True)
class Ran:
    """One run of a command.  ``lines`` has each line of its output with the time at which it first came."""

    began: float
    timed: Timed
    waits: list[Span] = field(default_factory=list)
    lines: dict[str, float] = field(default_factory=dict)


class ProbedTree:
    """A loaded tree that is mounted at ``top``.  Methods raise LocalError and OSError."""

    def __init__(self, target: Target, meter: Meter, top: Path, files: int) -> None:
        self.top = top
        self.churn = ChurnWorkload(top / _PROBE, _PROBE_FILES)
        self._system = target.system
        self._meter = meter
        self._files = files

    def transaction(self) -> Span:
        """Do one transaction of the probe."""
        began = time.monotonic()
        self.churn.transaction()
        os.utime(self.top / _PROBE)  # No cache can serve this call.
        return Span(began, time.monotonic())

    def speed(self, seconds: float) -> float:
        """Run the probe without pauses, and return its transactions per second."""
        waits = [self.transaction()]
        while waits[-1].ended < waits[0].began + seconds:
            waits.append(self.transaction())
        return per(len(waits), waits[-1].ended - waits[0].began)

    def command(
        self,
        part: str,
        words: str,
        pause_s: float | None,
        *,
        codes: tuple[int, ...] | None = (0,),
        meanwhile: Callable[[threading.Event], object] = lambda _: None,
    ) -> Ran:
        """Time a qunfs command.  The probe pauses for ``pause_s`` between transactions, or rests if that is None.

        ``codes`` are the exit codes that are allowed, or None for all.  ``meanwhile`` runs in a thread, and gets an
        event that is set when the command has ended.
        """
        self._meter.progress(f"{self._files:,} files: qunfs {words}")
        log = self._system.scratch / "command.log"
        ended = threading.Event()
        self._meter.own_pids.update(processes_of(self._system.directory))
        with checked_run(self.top), self._meter.timed(part) as timed, ExitStack() as stack:
            ran = Ran(time.monotonic(), timed)
            # The probe is not joined after a failure: a half-finished resize blocks it until the mount ends.
            prober = ThreadPoolExecutor(1)
            stack.callback(prober.shutdown, wait=False)
            beside = stack.enter_context(ThreadPoolExecutor(1))
            stack.callback(ended.set)
            out = stack.enter_context(log.open("wb"))
            command = command_line(self._system, *words.split())
            child = stack.enter_context(running(command, stdout=out, stderr=out))
            probe = prober.submit(self._probe, ran, pause_s, ended)
            other = beside.submit(meanwhile, ended)
            self._follow(child, log, ran, probe)
            ended.set()
            message = processes.tail_of(log) if child.returncode else ""
            if codes is not None and child.returncode not in codes:
                raise LocalError(f"qunfs {words} ended with {child.returncode}: {message}")
            while not probe.done():
                _require_working(probe, ran)
                time.sleep(_POLL_S)
            probe.result()
            other.result()
            self._meter.own_pids.update(processes_of(self._system.directory))  # The command may have started servers.
        timed.operations = self._files
        timed.extra |= {"exit_code": child.returncode, "message": message}
        if ran.waits:
            longest_s = max(wait.seconds for wait in ran.waits)
            timed.extra |= {"transactions": len(ran.waits), "longest_transaction_s": longest_s}
        return ran

    def _probe(self, ran: Ran, pause_s: float | None, ended: threading.Event) -> None:
        while pause_s is not None and not (ran.waits and ended.wait(pause_s)):
            ran.waits.append(self.transaction())

    def _follow(self, child: Child, log: Path, ran: Ran, probe: Future[None]) -> None:
        """Wait for a command, and record its output and figures."""
        peak_mib = 0.0
        loops_s = []
        with log.open(errors="replace") as output:
            while child.returncode is None:
                peak_mib = max(peak_mib, _peak_mib(child.pid))
                loops_s.append(fixed_loop_s())
                _require_working(probe, ran)
                time.sleep(_POLL_S)
                pid, status, used = os.wait4(child.pid, os.WNOHANG)
                child.returncode = os.waitstatus_to_exitcode(status) if pid else None
                for line in map(str.strip, output.readlines()):
                    ran.lines.setdefault(line, time.monotonic())
                    self._meter.progress(line)
        timed = ran.timed
        timed.seconds = time.monotonic() - ran.began
        timed.client_cpu_s = used.ru_utime + used.ru_stime
        timed.extra |= {"command_s": timed.client_cpu_s, "memory_mib": peak_mib, "fixed_loop_s": fmean(loops_s)}


def _require_working(probe: Future[None], ran: Ran) -> None:
    if probe.done():
        probe.result()
    elif time.monotonic() - (ran.waits[-1].ended if ran.waits else ran.began) > _WAIT_MAX_S:
        raise LocalError(f"the probe on the mount has been blocked for {_WAIT_MAX_S:.0f} s")


def _peak_mib(pid: int) -> float:
    """Return a process's peak memory, or 0 if it has ended.  Its ``ru_maxrss`` would start at that of its parent."""
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024
    return 0.0


@contextmanager
def probed_tree(target: Target, meter: Meter, files: int) -> Iterator[ProbedTree]:
    """Mount a tree that :func:`tree_loader.fill` has loaded.  After the block, check it through a new mount."""
    with target.mounted(1) as (top,):
        tree = ProbedTree(target, meter, top, files)
        yield tree
    meter.progress("checking the tree through a new mount")
    with target.mounted(1) as (top,):
        tree.churn.check()
        listed = sum(len(os.listdir(path)) for path in {tree_loader.path_of(top, n).parent for n in range(files)})
    if listed != files:
        raise LocalError(f"the tree lists {listed:,} of its {files:,} files")
    meter.whole().extra["checked"] = True
