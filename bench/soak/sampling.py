"""Sample the speed, CPU, memory and disk use of a cluster and its mount at intervals during a soak test."""

import contextlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from qunfs.bench.harness.cpu_usage import children_cpu_s, cpu_s, foreign, rss_bytes, sample_cpu
from qunfs.bench.harness.latencies import summary
from qunfs.bench.harness.result_format import Figures, per, significant
from qunfs.bench.harness.runs import Servers
from qunfs.bench.soak.baseline import PassthroughBaseline
from qunfs.bench.system import System, processes_of
from qunfs.host import mounts
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid

REPLICA: Final = "replica"
BLOCK_SERVER: Final = "block server"
MOUNT: Final = "mount"
UPKEEP: Final = "upkeep"
"""Name under which the background maintenance process is sampled, together with its gc and scrub children."""
STATUS_FIELDS: Final = ("live_objects", "resting_objects", "dead_objects", "tombstones", "bytes_used", "stall_s_max")
"""The fields of each replica's status that are copied into a sample."""


def disk_bytes(top: Path) -> int:
    """Return a tree's disk use as du(1) counts it, skipping files that vanish during the walk."""
    total = 0
    for folder, _, names in os.walk(top):
        for name in (".", *names):
            with contextlib.suppress(FileNotFoundError):
                total += os.lstat(f"{folder}/{name}").st_blocks * 512
    return total


class Sampler:
    """A sampler for a mounted system.  Samples name processes by kind and server number, as in "replica 2"."""

    def __init__(self, system: System, servers: Servers, baseline: PassthroughBaseline) -> None:
        self._system = system
        self._servers = servers
        self._baseline = baseline
        cluster = system.cluster
        (mount,) = mounts.records(system.cluster)
        self.mount_pid: Final = mount.pid
        self._daemons = {MOUNT: (mount.pid, Path(mount.contents))}
        """The PID and the data directory of each process, by its name in the samples."""
        for server, pid in enumerate(servers.pids()):
            self._daemons[f"{REPLICA} {server}"] = (pid, cluster.data_directory(server))
        if cluster.replicates_contents:
            for server in range(cluster.n):
                directory = cluster.blocks_directory(server)
                self._daemons[f"{BLOCK_SERVER} {server}"] = (block_pid(cluster, server) or 0, directory)
        self._cpu_s = self._spent_s(self._pids(0.0))
        self._cpu_sample = sample_cpu([baseline.pid])

    def _pids(self, at_s: float) -> dict[str, list[int]]:
        """Return the PIDs under each name.  Raises LocalError if a process has exited."""
        running = set(processes_of(self._system.directory)) - {self._baseline.pid}
        pids = {name: [pid] for name, (pid, _) in self._daemons.items()}
        if self._system.cluster.replicates_contents:
            pids[UPKEEP] = list(running - {pid for pid, _ in self._daemons.values()})
        for name, ours in pids.items():
            if not running.intersection(ours):
                raise LocalError(f"{name} has ended after {at_s:.0f} s; see whether memory or disk ran out")
        return pids

    def _spent_s(self, pids: Mapping[str, list[int]]) -> dict[str, float]:
        return {name: sum(cpu_s(pid) + children_cpu_s(pid) for pid in ours) for name, ours in pids.items()}

    def sample(self, at_s: float, latencies_ns: Sequence[int]) -> Figures:
        """Take a sample, given the latencies since the previous one.  Raises LocalError if a process has exited."""
        pids = self._pids(at_s)
        done = len(latencies_ns)
        before = self._cpu_s
        now = self._spent_s(pids)
        # Never let CPU time decrease: a child that has exited is not counted until its parent has waited for it.
        self._cpu_s = {name: max(before[name], now[name]) for name in pids}
        earlier = self._cpu_sample
        self._cpu_sample = sample_cpu([self._baseline.pid])
        spent_us = {name: (self._cpu_s[name] - before[name]) * 1e6 for name in pids}
        each: dict[str, Figures] = {}
        for name, ours in pids.items():
            memory_mb = significant(sum(map(rss_bytes, ours)) / 1e6)
            disk_mb = None
            if name != UPKEEP:
                _, directory = self._daemons[name]
                disk_mb = significant(disk_bytes(directory) / 1e6)
            each[name] = {"memory_mb": memory_mb, "disk_mb": disk_mb, "cpu_us_per_op": per(spent_us[name], done)}
        for server, status in enumerate(self._servers.ask()):
            each[f"{REPLICA} {server}"] |= {name: (status or {}).get(name) for name in STATUS_FIELDS}
        return {
            "at_s": round(at_s, 1),
            "operations": done,
            "ops_per_s": per(done, sum(latencies_ns) / 1e9),
            "passthrough_ops_per_s": significant(self._baseline.ops_per_s()),
            "p99_us": summary(latencies_ns)["p99"],
            "cpu_us_per_op": per(sum(spent_us.values()), done),
            "foreign_cpu": significant(foreign(earlier, self._cpu_sample, sum(spent_us.values()) / 1e6).share),
            "processes": each,
        }
