"""Measure the time to rebuild a server, and the rebuild's effect on a busy client.

``python -m qunfs.bench.workloads.scale.rebuilding``

A synthetic tree is loaded into a temporary cluster without fsync.  Several tasks of one client then continuously
create, extend, look up and remove files, while ``qunfs rebuild --from-nothing`` discards and rebuilds a server's data.
"""

import argparse
import random
import subprocess
import time
from array import array
from collections.abc import Awaitable
from pathlib import Path
from statistics import median, quantiles
from typing import Any, Final

import trio

from qunfs.bench.harness.cpu_usage import cpu_s, foreign, sample_cpu
from qunfs.bench.harness.machine import warn_if_uncompiled
from qunfs.bench.harness.replicas import running_pids
from qunfs.bench.system import QUNFS
from qunfs.bench.workloads.scale import dumping
from qunfs.bench.workloads.scale.large_directory import temporary_cluster
from qunfs.client.driver.client import open_client
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfs_fh3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials

TASKS: Final = 4
WINDOW_S: Final = 20.0
"""Duration of the baseline measurements before and after the rebuild."""
SERVER: Final = 3
_STORE: Final = bytes(range(16))
_CREDENTIALS: Final = Credentials(0, 0)


class Load:
    """A client workload that creates, extends, looks up and removes files, and records each latency."""

    def __init__(self, service: MetadataService) -> None:
        self._service = service
        self._ended: array[float] = array("d")
        self._latencies_s: array[float] = array("d")

    async def work(self, directory: nfs_fh3, task: int) -> None:
        """Create, extend, look up and remove one file in a loop until cancelled."""
        service = self._service
        name = b"task %d" % task
        while True:
            reply = await self._timed(
                service.create(_CREDENTIALS, directory, name, createmode3.GUARDED, sattr3(mode=0o644))
            )
            await self._timed(service.setattr(_CREDENTIALS, reply.obj, sattr3(size=10_000, wrote=True, store=_STORE)))
            await self._timed(service.lookup(_CREDENTIALS, directory, name))
            await self._timed(service.remove(_CREDENTIALS, directory, name, reply.obj))

    async def _timed(self, operation: Awaitable[Any]) -> Any:
        began = time.monotonic()
        result = await operation
        if result.status:
            raise SystemExit(f"an operation failed: {result.status}")
        self._ended.append(time.monotonic())
        self._latencies_s.append(self._ended[-1] - began)
        return result

    def during(self, began: float, ended: float) -> str:
        """Return the throughput and latencies of the operations that ended in an interval, as Markdown table cells."""
        took = [seconds for at, seconds in zip(self._ended, self._latencies_s, strict=True) if began <= at < ended]
        slow = quantiles(took, n=100)[98]
        return f"{len(took) / (ended - began):.0f} | {1000 * median(took):.1f} | {1000 * slow:.1f} | {max(took):.2f}"


def _peak_mib(pid: int | None) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def _rebuild(cluster: Cluster) -> None:
    command = [*QUNFS, "rebuild", str(cluster.directory), "--server", str(SERVER), "--from-nothing"]
    command += ["--durability", "async"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


async def measure(cluster: Cluster) -> None:
    """Measure the client before, during and after the rebuild, and print a table row for each."""
    async with open_client(cluster, "client-2", REGISTRY) as core, trio.open_nursery() as nursery:
        service = MetadataService(core, cluster.n, random.SystemRandom().getrandbits)
        load = Load(service)
        directory = (await service.mkdir(_CREDENTIALS, ROOT, b"load", sattr3(mode=0o755))).obj
        for task in range(TASKS):
            nursery.start_soon(load.work, directory, task)
        await trio.sleep(2.0)
        print("| | s | operations/s | median ms | 99th percentile ms | longest s | server's peak MiB | others had |")
        print("| --- | --- | --- | --- | --- | --- | --- | --- |")
        for name in ("before", "rebuild", "after"):
            pids = running_pids(cluster)
            before = sample_cpu([])
            served = sum(map(cpu_s, pids))
            began = time.monotonic()
            if name == "rebuild":
                await trio.to_thread.run_sync(_rebuild, cluster)
            else:
                await trio.sleep(WINDOW_S)
            ended = time.monotonic()
            share = foreign(before, sample_cpu([]), max(0.0, sum(map(cpu_s, pids)) - served)).share
            peak = _peak_mib(processes.replica_pid(cluster, SERVER))
            columns = f"{ended - began:.0f} | {load.during(began, ended)} | {peak:.0f}"
            print(f"| {name} | {columns} | {100 * share:.0f} % |", flush=True)
        nursery.cancel_scope.cancel()


def main() -> None:
    """Load a synthetic tree into a temporary cluster, and run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--entries", type=int, default=100, help="files in a directory")
    parser.add_argument("-b", type=int, default=1)
    options = parser.parse_args()
    warn_if_uncompiled()
    with temporary_cluster(options.b) as cluster:
        tree = cluster.directory.parent / "made up"
        dumping.write(tree, options.files, options.entries)
        dumping.run(cluster, "load", tree, cluster.directory)
        trio.run(measure, cluster)


if __name__ == "__main__":
    main()
