"""A long, steady load on a mount, to find leaks and slowdowns.  Compare the last period with the second.

The first period only warms up caches.  Replicas keep removed files for a while, so a faster run also uses more memory
and disk.  ``rate`` holds that steady.  Tombstones, the ids of removed objects, are expected to accumulate.
"""

import os
import time
from array import array
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Final

from qunfs.admin.servers import start_upkeep
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.checks import Amount, Count
from qunfs.bench.jobs.churn import ChurnWorkload
from qunfs.bench.jobs.whole_cluster import WholeClusterJob, fixed_loop_s
from qunfs.bench.measure.meter import Meter, Timed
from qunfs.bench.measure.usage import rss_mb
from qunfs.bench.rows import Case, Scalar
from qunfs.bench.system import processes_of
from qunfs.cluster.times import Times
from qunfs.host import mounts
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid

_GRACE_MIN_S: Final = 10
"""Least grace period of gc.  A new block must survive until its file names it, even on a busy machine."""
_GAUGE_EVERY: Final = 20
"""Transactions for each timing of the fixed loop, which tells a slower machine from a slower file system."""
_COUNTS: Final = ("live_objects", "resting_objects", "dead_objects", "tombstones", "bytes_used")


@dataclass
class Soak(WholeClusterJob):
    """Keep replacing `files` files for `minutes`, and note memory, descriptors and disk in each of `periods`."""

    minutes: Amount = 1.0
    periods: Count = 6
    files: Count = 1000
    rate: Amount = 0.0
    """The most transactions per second, or 0 for no limit."""

    @property
    def case(self) -> Case:
        settings = frozendict[str, Scalar](files=self.files, minutes=self.minutes, rate=self.rate)
        return Case(workload="soak", operation="transaction", settings=settings)

    @property
    def times(self) -> Times:
        """Timers of about a sixtieth of the run and at most minutes, so that it is steady within its first sixth."""
        unit = min(60, max(1, round(self.minutes)))
        return Times(unit, 2 * unit, gc_every_s=unit, gc_grace_s=max(unit, _GRACE_MIN_S), scrub_every_s=2 * unit)

    def run(self, target: Target, meter: Meter) -> None:
        if why_not := start_upkeep(target.system.cluster):
            raise LocalError(why_not)
        with target.mounted(1) as (top,):
            meter.progress(f"making {self.files:,} files")
            churn = ChurnWorkload(top / "soak", self.files)
            meter.own_pids.update(processes_of(target.system.directory))
            for number in range(1, self.periods + 1):
                with meter.timed(f"period {number}") as timed:
                    self._period(churn, timed)
                timed.extra |= _holdings(target)
                speed = timed.operations / timed.seconds
                meter.progress(f"period {number}: {speed:.0f} ops/s, mount {timed.extra['mount_mb']:.0f} MB")
        meter.progress("reading the live files through a new mount")
        with target.mounted(1):
            churn.check()
        meter.whole().extra["checked"] = True

    def _period(self, churn: ChurnWorkload, timed: Timed) -> None:
        """Run at least one transaction.  Only their own time counts, and not the pauses between them."""
        timed.latencies_ns = latencies_ns = array("Q")
        loops_s = []
        began = time.monotonic()
        while not latencies_ns or time.monotonic() < began + self.minutes * 60 / self.periods:
            if not len(latencies_ns) % _GAUGE_EVERY:
                loops_s.append(fixed_loop_s())
            start = time.perf_counter_ns()
            churn.transaction()
            latencies_ns.append(time.perf_counter_ns() - start)
            if self.rate:
                time.sleep(max(0.0, began + len(latencies_ns) / self.rate - time.monotonic()))
        timed.operations = len(latencies_ns)
        timed.seconds = sum(latencies_ns) / 1e9
        timed.extra["fixed_loop_s"] = fmean(loops_s)


def _holdings(target: Target) -> dict[str, Scalar]:
    """Return what each kind of process holds in all.  Raises LocalError if a process has ended."""
    cluster = target.system.cluster
    servers = range(cluster.n)
    running = set(processes_of(target.system.directory))
    records = mounts.records(cluster)
    kinds = {
        "mount": ({record.pid for record in records}, [Path(record.contents) for record in records]),
        "replicas": (set(target.server_pids()), [*map(cluster.data_directory, servers)]),
    }
    if cluster.replicates_contents:
        block_pids = {block_pid(cluster, server) or 0 for server in servers}
        kinds["block_servers"] = (block_pids, [*map(cluster.blocks_directory, servers)])
        kinds["upkeep"] = (running.difference(*(pids for pids, _ in kinds.values())), [])
    statuses = [*filter(None, target.statuses())]
    found: dict[str, Scalar] = {name: sum(status[name] for status in statuses) for name in _COUNTS}
    for kind, (pids, directories) in kinds.items():
        if not pids or pids - running:
            raise LocalError(f"a process has ended ({kind}); see whether memory or disk ran out")
        found[f"{kind}_mb"] = sum(map(rss_mb, pids))
        found[f"{kind}_descriptors"] = sum(map(_descriptors, pids))
        found[f"{kind}_disk_mb"] = sum(map(_disk_bytes, directories)) / 1e6 if directories else None
    return found


def _descriptors(pid: int) -> int:
    with suppress(FileNotFoundError):  # The children of upkeep come and go.
        return len(os.listdir(f"/proc/{pid}/fd"))
    return 0


def _disk_bytes(top: Path) -> int:
    """Return a tree's disk use as du(1) counts it, without the files that vanish meanwhile."""
    total = 0
    for folder, _, names in top.walk():
        for name in (".", *names):
            with suppress(FileNotFoundError):
                total += (folder / name).lstat().st_blocks * 512
    return total
