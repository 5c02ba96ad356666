"""Run the Q/U paper's benchmarks and the PBFT baseline at each fault level (``b`` Byzantine servers tolerated)."""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from qunfs.bench.baselines.pbft import runner as pbft
from qunfs.bench.harness.replicas import observed
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.runs import ATTEMPTS, OnProgress, Servers, Timing
from qunfs.bench.system import System, mount, temporary_replicas
from qunfs.bench.workloads.counters import contention, counter
from qunfs.bench.workloads.counters.counter import Load
from qunfs.bench.workloads.metadata import service
from qunfs.bench.workloads.postmark import mounted
from qunfs.host.fuse_checks import require_fuse

CONTENTION_FAULTS: Final = 1
"""The fault level ``b`` at which the Q/U paper measured contention (Table 2)."""

_ALL_CONTENDING: Final = range(contention.CONTENDING_MAX + 1)


@dataclass(frozen=True, slots=True)
class PaperSuitePlan:
    """Durations and workload sizes for the Q/U paper's benchmarks."""

    timing: Timing
    contention: Timing
    clients: Sequence[int]
    """Numbers of concurrent clients to measure.  The first is used for response times.

    Each has its own connections, as in the paper.  PBFT would merge those on one connection into a single request.
    """
    calls: int
    """Number of calls to each NFS procedure."""
    direct: tuple[int, int]
    """Numbers of files and transactions for the PostMark-like workload that calls MetadataService directly."""
    through_fuse: tuple[int, int] | None
    """Numbers of files and transactions for PostMark on a FUSE mount, or None to skip that benchmark."""
    contending: Sequence[int] = _ALL_CONTENDING
    skip_after_s: float = math.inf
    """Time budget in seconds.  Once it is spent, later fault levels run only counter increments and PBFT."""


QUICK: Final = PaperSuitePlan(
    timing=Timing(seconds=0.4, warm_up_s=0.1, repeat=1, attempts=1),
    contention=Timing(seconds=0.4, warm_up_s=0.1, repeat=1, attempts=1),
    clients=(1, 16),
    calls=20,
    direct=(20, 60),
    through_fuse=None,
    contending=(0, contention.CONTENDING_MAX),
)
FULL: Final = PaperSuitePlan(
    timing=Timing(seconds=3.0, warm_up_s=0.7, repeat=5, attempts=ATTEMPTS),
    contention=Timing(seconds=3.0, warm_up_s=0.7, repeat=5, attempts=ATTEMPTS),
    clients=(1, 4, 16, 32, 64),
    calls=200,
    direct=(500, 2000),
    through_fuse=(500, 2000),
)


@dataclass(slots=True)
class ProgressCallbacks:
    """Callbacks that receive the start of each step, progress within a step, and each finished result record."""

    step: OnProgress
    progress: OnProgress
    record: Callable[[Figures], object]


@dataclass(slots=True)
class PaperBenchmarkSuite:
    """A run of the Q/U paper's benchmarks, which collects the result records by workload."""

    plan: PaperSuitePlan
    durability: str
    place: Path | None
    on_progress: ProgressCallbacks
    records: dict[str, list[Figures]] = field(default_factory=dict)
    left_out: list[int] = field(default_factory=list)
    """Fault levels at which only the counter benchmarks ran, because the time budget was spent."""
    _began: float = field(default_factory=time.monotonic)

    def level(self, b: int) -> None:
        """Run the planned benchmarks on a temporary cluster that tolerates ``b`` Byzantine servers, and then PBFT."""
        if self.plan.through_fuse is not None:
            require_fuse()
        on_step = self._stepper(b)
        with (
            temporary_replicas(b, self.durability, self.place, on_step, clients=self._names) as system,
            observed(system) as servers,
        ):
            self._counter(system, servers, "increment", self.plan.clients)
            if time.monotonic() - self._began < self.plan.skip_after_s:
                self._counter(system, servers, "fetch", sorted({self.plan.clients[0], self.plan.clients[-1]}))
                self._service(system, on_step)
                if b == CONTENTION_FAULTS:
                    self._contention(on_step)
                if self.plan.through_fuse is not None:
                    self._through_fuse(system, servers, on_step)
            else:
                self.left_out.append(b)
                on_step("out of time: skipping queries, NFS procedures and direct calls")
        self._baseline(b)

    @property
    def _names(self) -> int:
        return max(16, 1 + max(self.plan.clients))

    def _counter(self, system: System, servers: Servers, operation: str, clients: Sequence[int]) -> None:
        for count in clients:
            load = Load(count, operation=operation, separate=True)
            self._add(counter.measure(system, servers, load, self.plan.timing, self.on_progress.progress))

    def _stepper(self, b: int) -> OnProgress:
        """Return a step callback that prefixes each message with the fault level."""
        return lambda text: self.on_progress.step(f"b={b}: {text}")

    def _add(self, record: Figures) -> None:
        self.records.setdefault(str(record["workload"]), []).append(record)
        self.on_progress.record(record)

    def _service(self, system: System, on_step: OnProgress) -> None:
        repeat = self.plan.timing.repeat
        attempts = self.plan.timing.attempts
        on_step("calling the NFS procedures")
        self._add(service.nfs(system, self.plan.calls, repeat, attempts, self.on_progress.progress))
        on_step("direct calls that create, change and remove files")
        files, transactions = self.plan.direct
        self._add(service.direct_postmark(system, files, transactions, 1, attempts, self.on_progress.progress))

    def _contention(self, on_step: OnProgress) -> None:
        with (
            contention.temporary_cluster(CONTENTION_FAULTS, self.durability, self.place, on_step) as system,
            observed(system) as servers,
        ):
            on_step("contending clients")
            for operation in ("fetch", "increment"):
                record = contention.measure(
                    system, servers, operation, self.plan.contention, self.on_progress.progress, self.plan.contending
                )
                self._add(record)

    def _through_fuse(self, system: System, servers: Servers, on_step: OnProgress) -> None:
        on_step("mounting")
        mount(system)
        on_step("PostMark on the mount")
        self._add(
            mounted.on_mount(
                system,
                servers,
                size=self.plan.through_fuse,
                repeat=1,
                attempts=1,
                watch=lambda _: None,
                on_progress=self.on_progress.progress,
            )
        )

    def _baseline(self, f: int) -> None:
        """Measure a PBFT cluster that tolerates ``f`` faults.  Skip f=0, where a single server runs no protocol."""
        if f == 0:
            return
        on_step: OnProgress = lambda text: self.on_progress.step(f"PBFT, f={f}: {text}")  # noqa: E731 - same form as _stepper
        with pbft.temporary_group(f, self.durability, self.place, on_step, clients=self._names) as group:
            for clients in self.plan.clients:
                self._add(
                    pbft.measure(group, Load(clients, separate=True), self.plan.timing, self.on_progress.progress)
                )
