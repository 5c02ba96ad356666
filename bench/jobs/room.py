"""A replica's use of disk and memory, in four steps: create and remove files, create live files, restart, apply load.

A *buried* file is a removed one of which only a tombstone, its id, remains.  A *stall* is a time in which a replica
serves no requests, because it is pruning old versions or writing a checkpoint.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

lazy import psutil

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.room_files import LOOPS, open_files
from qunfs.bench.jobs.whole_cluster import WholeClusterJob, restart
from qunfs.bench.measure.client_loop import Order
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.meter import Meter, per
from qunfs.bench.rows import Case, significant
from qunfs.bench.system import command_line, run_checked
from qunfs.cluster.times import Times
from qunfs.protocol.model.errors import LocalError

_ATTEMPTS: Final = 3

type Statuses = list[Mapping[str, Any]]


@dataclass
class Room(WholeClusterJob):
    """Measure the disk, memory and stalls of a replica with many files.  The speed is that of the final load."""

    files: int = 1000
    removed: int = 1000
    seconds: float = 5.0

    @property
    def case(self) -> Case:
        settings = frozendict(size=self.files, files=self.files, removed=self.removed)
        return Case(workload="room", operation="transaction", clients=LOOPS, settings=settings)

    @property
    def times(self) -> Times:
        """Short timers, so that replicas prune old versions and bury removed objects during the load."""
        return Times(rest_after_s=5, bury_after_s=1)

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        opener = partial(open_files, system.cluster.directory, system.clients[1], self.removed, self.files)
        with client_processes([opener], target.scratch) as client:
            empty = self._compacted(target, meter)
            client.untimed(Order(loops="removed"), lambda done: meter.progress(f"making and removing files: {done}"))
            buried = self._compacted(target, meter)
            client.untimed(Order(loops="live"), lambda done: meter.progress(f"making files: {done} of {self.files:,}"))
            filled = _statuses(target)
            filled_mb, _ = _memory_mb(target)
            compacted = self._compacted(target, meter)
            restart(system, range(target.servers.n))  # Replicas report their longest stall since they started.
            timed, _ = client.run(meter, Order(self.seconds, loops="churn"))
            loaded = _statuses(target)
            loaded_mb, mapped_mb = _memory_mb(target)
        figures = {
            "bytes for a live file": _grown_bytes(buried, compacted) / (self.files * target.servers.q),
            "bytes for a buried file": _grown_bytes(empty, buried) / (self.removed * target.servers.q),
            "disk without files, MB": _maximum(empty, "bytes_on_disk") / 1e6,
            "disk after filling, MB": _maximum(filled, "bytes_on_disk") / 1e6,
            "disk after compact, MB": _maximum(compacted, "bytes_on_disk") / 1e6,
            "own memory after filling, MB": filled_mb,
            "own memory under load, MB": loaded_mb,
            "mapped files under load, MB": mapped_mb,
            "longest stall while filling, ms": _maximum(filled, "stall_s_max") * 1000,
            "longest stall under load, ms": _maximum(loaded, "stall_s_max") * 1000,
            "operations/s under load": per(timed.operations, timed.seconds),
            "longest operation under load, ms": max(timed.latencies_ns) / 1e6,
        }
        timed.extra |= {f"room.{what}": significant(figure) for what, figure in figures.items()}

    def _compacted(self, target: Target, meter: Meter) -> Statuses:
        """Run ``qunfs compact`` until all removed objects are tombstones, and return every replica's status."""
        meter.progress("compacting")
        for _ in range(_ATTEMPTS):
            time.sleep(self.times.bury_after_s)
            run_checked(command_line(target.system, "compact"))
            statuses = _statuses(target)
            if not _maximum(statuses, "dead_objects"):
                return statuses
        raise LocalError(f"{_maximum(statuses, 'dead_objects'):.0f} removed objects remain after qunfs compact")


def _statuses(target: Target) -> Statuses:
    statuses = target.statuses()
    if None in statuses:
        raise LocalError(f"replica {statuses.index(None)} does not answer; see whether memory or disk ran out")
    return [status for status in statuses if status is not None]


def _memory_mb(target: Target) -> tuple[float, float]:
    """Return the private and the file-backed resident memory of the replica with the most private memory.

    The kernel can reclaim the file-backed pages when it needs them.
    """
    each = [psutil.Process(pid).memory_info() for pid in target.server_pids()]
    return max(((memory.rss - memory.shared) / 1e6, memory.shared / 1e6) for memory in each)


def _grown_bytes(before: Statuses, after: Statuses) -> float:
    return float(sum(late["bytes_used"] - early["bytes_used"] for early, late in zip(before, after, strict=True)))


def _maximum(statuses: Statuses, name: str) -> float:
    return float(max(status[name] for status in statuses))
