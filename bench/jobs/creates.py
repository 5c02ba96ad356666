"""Concurrent creates in one directory: through one mount, without a mount, or through many that also share a lock.

The files stay until the cell is removed, because deleting them would take as long as the run.
"""

import fcntl
import itertools
import os
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import ClassVar, Final

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.checks import counts_in, require_names, require_times
from qunfs.bench.measure.client_loop import Load, Operation, Order
from qunfs.bench.measure.clients import Opener, client_processes
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import FUSE, Case, Cell, significant
from qunfs.bench.system import scratch_name
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.bench.jobs.service_calls import open_caller, suits_without_mount

CLIENTS_MAX: Final = 1024
_HOLD_S: Final = 0.001
"""Time for which a lock is held."""
_PAUSES_S: Final = {"lock": 0.0, "lock-pause": 0.02}
"""Time for which each operation on a lock waits after it has released it."""


@dataclass
class Creates(Job):
    """Create files in one directory with `clients` processes on a mount, or with `direct` loops without one."""

    clients: int = 4
    direct: bool = False
    seconds: float = 3.0
    warm_up: float = 0.5

    @property
    def case(self) -> Case:
        variant, processes = ("direct", 1) if self.direct else (FUSE, self.clients)
        return Case(workload="creates", operation="create", variant=variant, clients=self.clients, processes=processes)

    @property
    def needs(self) -> Needs:
        return Needs(is_temporary=self.direct)

    def suits(self, cell: Cell) -> bool:
        return suits_without_mount(cell) if self.direct else super().suits(cell)

    def check(self) -> None:
        counts_in(str(self.clients), "clients", CLIENTS_MAX)
        require_times(self.seconds, self.warm_up)

    def run(self, target: Target, meter: Meter) -> None:
        name = scratch_name()
        with ExitStack() as stack:
            openers: list[Opener]
            if self.direct:
                system = target.system
                openers = [partial(_open_direct, system.cluster.directory, system.clients[-1], name, self.clients)]
            else:
                tops = stack.enter_context(target.mounted())
                (tops[0] / name).mkdir()
                openers = [partial(_open_mounted, tops[rank % len(tops)] / name) for rank in range(self.clients)]
            clients = stack.enter_context(client_processes(openers, target.scratch))
            clients.run(meter, Order(self.seconds), self.warm_up)
        with target.mounted(1) as (top,):
            require_names(top / name, clients.done)


@dataclass
class Mounts(Job):
    """Let `clients` mounts create files in one directory, and take one lock.  Spaces separate several numbers."""

    contents: ClassVar[str] = "replicated"
    clients: str = "4"
    seconds: float = 3.0
    warm_up: float = 0.5

    @property
    def _counts(self) -> list[int]:
        return counts_in(self.clients, "clients", CLIENTS_MAX)

    @property
    def case(self) -> Case:
        most = self._counts[-1]
        return Case(workload="mounts", operation="create", variant=FUSE, clients=most, processes=most)

    @property
    def needs(self) -> Needs:
        return Needs(mounts=self._counts[-1])

    def check(self) -> None:
        counts_in(self.clients, "clients", CLIENTS_MAX)
        require_times(self.seconds, self.warm_up)

    def run(self, target: Target, meter: Meter) -> None:
        if target.cell.contents == "local":
            raise LocalError("this job needs --contents replicated")
        most = self._counts[-1]
        name = scratch_name()
        # Each load has its own directory or file, whose name is also that of its loops.
        pairs = [*itertools.product(("create", "lock"), self._counts), ("lock-pause", most)]
        loads = {f"{operation}-{count}": (operation, count) for operation, count in pairs}
        with target.mounted(most) as tops:
            home = tops[0] / name
            home.mkdir()
            for load, (operation, _) in loads.items():
                (Path.mkdir if operation == "create" else Path.touch)(home / load)
            openers = [
                partial(_open_one_of_many, top / name, [(load, op) for load, (op, k) in loads.items() if rank < k])
                for rank, top in enumerate(tops)
            ]
            with client_processes(openers, target.scratch) as clients:
                for load, (operation, count) in loads.items():
                    case = replace(self.case, operation=operation, clients=count, processes=count)
                    meter.progress(case.title)
                    before = clients.done
                    timed, reports = clients.run(meter, Order(self.seconds, loops=load), self.warm_up, case=case)
                    timed.extra["longest_wait_ms"] = significant(max(timed.latencies_ns) / 1e6)
                    timed.extra["fewest_operations"] = min(len(report.latencies_ns) for report in reports[:count])
                    if operation == "create":
                        require_names(home / load, clients.done - before)


def _creating(directory: Path) -> Operation:
    prefix = f"{directory}/{os.getpid()}-"
    numbers = itertools.count()

    async def create() -> None:  # Blocking is harmless, because a process runs only one loop.
        os.close(os.open(f"{prefix}{next(numbers)}", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))

    return create


def _locking(path: Path, pause_s: float) -> Operation:
    descriptor = os.open(path, os.O_RDWR)

    async def lock() -> None:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        time.sleep(_HOLD_S)  # noqa: ASYNC251
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        if pause_s:
            time.sleep(pause_s)  # noqa: ASYNC251

    return lock


@asynccontextmanager
async def _open_mounted(directory: Path) -> AsyncIterator[Load]:
    yield Load([_creating(directory)])


@asynccontextmanager
async def _open_one_of_many(home: Path, loads: Sequence[tuple[str, str]]) -> AsyncIterator[Load]:
    yield Load(
        {
            load: [_creating(home / load) if operation == "create" else _locking(home / load, _PAUSES_S[operation])]
            for load, operation in loads
        }
    )


@asynccontextmanager
async def _open_direct(cluster: Path, client: str, name: str, loops: int) -> AsyncIterator[Load]:
    numbers = itertools.count()
    async with open_caller(cluster, client) as caller:
        home = await caller.mkdir(ROOT, name)
        yield Load([lambda: caller.create(home, str(next(numbers)))] * loops, [caller.core])
