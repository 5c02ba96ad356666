"""What the jobs share that fill, restart or resize a cluster, and so need a new one for each run."""

import time
from collections.abc import Sequence
from typing import Final

from qunfs.bench.cells.launcher import LocalLauncher
from qunfs.bench.cells.target import Needs
from qunfs.bench.measure.job import Job
from qunfs.bench.rows import Cell, Fault, Kind
from qunfs.bench.system import System
from qunfs.cluster.times import DEFAULT_TIMES, Times
from qunfs.host import processes

_STOP_SECONDS_MAX: Final = 120.0


class WholeClusterJob(Job):
    """A job that has a healthy, temporary cluster of qunfs to itself."""

    kinds = frozenset({Kind.QUNFS})

    @property
    def times(self) -> Times:
        """The cluster's timers."""
        return DEFAULT_TIMES

    @property
    def needs(self) -> Needs:
        return Needs(clients=2, times=self.times, is_used_up=True)

    def suits(self, cell: Cell) -> bool:
        return super().suits(cell) and cell.fault is Fault.HEALTHY and cell.mounts == 1


def restart(system: System, servers: Sequence[int]) -> None:
    """Stop servers, and start them again.  Raises LocalError."""
    processes.stop(system.cluster, servers, _STOP_SECONDS_MAX)
    LocalLauncher(system, processes.SERVE, ()).start(servers)


def fixed_loop_s() -> float:
    """Time a fixed piece of work, to gauge the processor's speed.  On a shared machine, that can halve for minutes."""
    began = time.thread_time()
    for number in range(4000):
        str(number)
    return time.thread_time() - began
