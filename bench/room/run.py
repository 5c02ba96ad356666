"""Measure a replica's footprint in four steps: create and remove files, create live files, restart, apply load.

The *footprint* is the use of disk and memory.  A *buried* file is a removed one of which only a tombstone, its id,
remains.  A *stall* is a time in which a replica serves no requests, because it is pruning old versions or writing a
checkpoint.
"""

import os
import time
from pathlib import Path
from typing import Any, Final

from qunfs.bench.harness.cpu_usage import PAGE_BYTES, rss_bytes
from qunfs.bench.harness.mounting import NOT_COUNTED, traffic
from qunfs.bench.harness.replicas import ReplicaMonitor, configuration
from qunfs.bench.harness.result_format import Figures, record, significant
from qunfs.bench.harness.runs import MeasurementInterval, OnProgress, sample_resources
from qunfs.bench.room.files import LOOPS, FileWorkload
from qunfs.bench.system import System, run_command
from qunfs.cluster.times import Times
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

TIMES: Final = Times(rest_after_s=5, bury_after_s=1)
"""Short maintenance timers, so that replicas prune old object versions and reap removed objects during the load."""
_ATTEMPTS: Final = 3
_STOP_SECONDS_MAX: Final = 120.0

Statuses = list[dict[str, Any]]


class FootprintBenchmark:
    """The disk and memory benchmark.  The cluster must be empty and use :data:`TIMES`.  Methods raise LocalError."""

    def __init__(self, system: System, servers: ReplicaMonitor, step: OnProgress, on_progress: OnProgress) -> None:
        self._system = system
        self._servers = servers
        self._step = step
        self._on_progress = on_progress
        self._files = FileWorkload(servers)

    def measure(self, files: int, removed: int, seconds: float) -> Figures:
        """Run all steps, and return the record.  Its throughput and latencies are those of the final load."""
        empty = self._compacted()
        self._make(removed, is_kept=False)
        after_removal = self._compacted()
        self._make(files, is_kept=True)
        filled = self._statuses()
        filled_mb, _ = self._memory_mb()
        compacted = self._compacted()
        self._restart()
        run = self._load(seconds)
        under_load = self._statuses()
        under_load_mb, mapped_mb = self._memory_mb()
        figures = {
            "bytes for a live file": self._bytes_per_file(after_removal, compacted, files),
            "bytes for a buried file": self._bytes_per_file(empty, after_removal, removed),
            "disk without files, MB": _maximum(empty, "bytes_on_disk") / 1e6,
            "disk after filling, MB": _maximum(filled, "bytes_on_disk") / 1e6,
            "disk after compact, MB": _maximum(compacted, "bytes_on_disk") / 1e6,
            "own memory after filling, MB": filled_mb,
            "own memory under load, MB": under_load_mb,
            "mapped files under load, MB": mapped_mb,
            "longest stall while filling, ms": _maximum(filled, "stall_s_max") * 1000,
            "longest stall under load, ms": _maximum(under_load, "stall_s_max") * 1000,
            "operations/s under load": run["ops_per_s"],
            "longest operation under load, ms": run["latency_us"]["max"] / 1000,
        }
        config = configuration(self._system, "room", operation="transaction", clients=LOOPS, processes=1)
        room = [{"what": what, "figure": significant(figure)} for what, figure in figures.items()]
        return record(config, [run], size=files, files=files, removed=removed, room=room)

    def _bytes_per_file(self, before: Statuses, after: Statuses, files: int) -> float:
        """Return the growth in bytes per file at each replica that stores the file."""
        grown = sum(late["bytes_used"] - early["bytes_used"] for early, late in zip(before, after, strict=True))
        return float(grown / (files * self._servers.q))

    def _make(self, count: int, is_kept: bool) -> None:
        doing = "making" if is_kept else "making and removing"
        self._step(f"{doing} {count:,} files")
        self._files.make(count, is_kept, lambda done: self._on_progress(f"{doing} files: {done:,} of {count:,}"))

    def _statuses(self) -> Statuses:
        """Return every replica's status.  Raises LocalError if a replica does not reply."""
        statuses = self._servers.ask()
        if None in statuses:
            raise LocalError(f"replica {statuses.index(None)} does not answer; see whether memory or disk ran out")
        return [status for status in statuses if status is not None]

    def _compacted(self) -> Statuses:
        """Run ``qunfs compact`` until all removed objects are tombstones, and return every replica's status."""
        self._step("compacting")
        for _ in range(_ATTEMPTS):
            time.sleep(TIMES.bury_after_s)
            run_command(self._system, "compact")
            statuses = self._statuses()
            if not _maximum(statuses, "dead_objects"):
                return statuses
        raise LocalError(f"{_maximum(statuses, 'dead_objects'):.0f} removed objects remain after qunfs compact")

    def _restart(self) -> None:
        """Restart the replicas to reset their longest stall, which they report since startup."""
        self._step("restarting the replicas")
        cluster = self._system.cluster
        processes.stop(cluster, range(cluster.n), _STOP_SECONDS_MAX)
        processes.start_and_wait(cluster, range(cluster.n), self._system.arguments)

    def _load(self, seconds: float) -> Figures:
        self._step(f"load for {seconds:g} s")
        servers = self._servers
        before = sample_resources(servers.pids(), self._statuses())
        before_s = time.process_time()
        latencies_ns = self._files.churn(seconds)
        after = sample_resources(servers.pids(), self._statuses())
        client_s = time.process_time() - before_s
        window = MeasurementInterval(servers.n, servers.q, before)
        counters = traffic(before, after, servers.q)
        return window.figures(after, latencies_ns, None, client_s, rss_bytes(os.getpid()) / 1e6, counters) | NOT_COUNTED

    def _memory_mb(self) -> tuple[float, float]:
        """Return the private and the file-backed resident memory of the replica with the most private memory.

        The kernel can reclaim the file-backed pages when it needs them.
        """
        pages = [
            [int(field) for field in Path(f"/proc/{pid}/statm").read_text().split()[1:3]]
            for pid in self._servers.pids()
        ]
        own, mapped = max((resident - shared, shared) for resident, shared in pages)
        return own * PAGE_BYTES / 1e6, mapped * PAGE_BYTES / 1e6


def _maximum(statuses: Statuses, name: str) -> float:
    return float(max(status[name] for status in statuses))
