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
from qunfs.bench.jobs.checks import ClientCount, Seconds, WarmUp, counts_in, require_names, require_replicated
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.measure.client_loop import Load, Operation, Order
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import FUSE, Case, Cell, significant
from qunfs.bench.system import scratch_name
from qunfs.objects.ids import ROOT
lazy from qunfs.bench.jobs.service_calls import Caller, Loops, callers

CLIENTS_MAX: Final = 1024
_HOLD_S: Final = 0.001
"""Time for which a lock is held."""
_PAUSES_S: Final = {"lock": 0.0, "lock-pause": 0.02}
"""Time for which each operation on a lock waits after it has released it."""


@dataclass
class Creates(Job):
    """Create files in one directory with `clients` processes on a mount, or with `direct` loops without one."""

    clients: ClientCount = 4
    direct: bool = False
    seconds: Seconds = 3.0
    warm_up: WarmUp = 0.5

    @property
    def case(self) -> Case:
        variant, processes = ("direct", 1) if self.direct else (FUSE, self.clients)
        return Case(workload="creates", operation="create", variant=variant, clients=self.clients, processes=processes)

    @property
    def needs(self) -> Needs:
        return Needs(is_temporary=self.direct)

    def suits(self, cell: Cell) -> bool:
        return ProtocolJob().suits(cell) if self.direct else super().suits(cell)

    def run(self, target: Target, meter: Meter) -> None:
        name = scratch_name()
        with ExitStack() as stack:
            if self.direct:
                clients = stack.enter_context(callers(target, partial(_direct, name, self.clients)))
            else:
                tops = stack.enter_context(target.mounted())
                (tops[0] / name).mkdir()
                openers = [partial(_opened, tops[rank % len(tops)] / name) for rank in range(self.clients)]
                clients = stack.enter_context(client_processes(openers, target.scratch))
            clients.run(meter, Order(self.seconds), self.warm_up)
        with target.mounted(1) as (top,):
            require_names(top / name, clients.done)


@dataclass
class Mounts(Job):
    """Let `clients` mounts create files in one directory, and take one lock.  Spaces separate several numbers."""

    contents: ClassVar[str] = "replicated"
    clients: str = "4"
    seconds: Seconds = 3.0
    warm_up: WarmUp = 0.5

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

    def run(self, target: Target, meter: Meter) -> None:
        require_replicated(target)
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
                partial(_opened, top / name, [(load, op) for load, (op, k) in loads.items() if rank < k])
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


def _locking(path: Path, operation: str) -> Operation:
    descriptor = os.open(path, os.O_RDWR)

    async def lock() -> None:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        time.sleep(_HOLD_S)  # noqa: ASYNC251
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        if pause_s := _PAUSES_S[operation]:
            time.sleep(pause_s)  # noqa: ASYNC251

    return lock


@asynccontextmanager
async def _opened(home: Path, loads: Sequence[tuple[str, str]] = (("", "create"),)) -> AsyncIterator[Load]:
    """Yield a loop for each pair of a name below ``home`` and an operation.  By default, create files in ``home``."""
    yield Load({name: [_creating(home / name) if op == "create" else _locking(home / name, op)] for name, op in loads})


async def _direct(name: str, loops: int, caller: Caller) -> Loops:
    numbers = itertools.count()
    home = await caller.mkdir(ROOT, name)
    return {"": [lambda: caller.create(home, str(next(numbers)))] * loops}
