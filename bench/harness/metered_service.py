"""Call the metadata service directly from a benchmark client, and measure latency, CPU time and traffic."""

import contextlib
import os
import secrets
import time
from array import array
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import Operation
from qunfs.bench.harness.cpu_usage import rss_bytes
from qunfs.bench.harness.replicas import ask_all
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.runs import MeasurementInterval, ResourceSample, combined, sample_resources
from qunfs.client.driver.client import QuClient, open_client
from qunfs.cluster import Cluster, load
from qunfs.host.processes import replica_pid
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfs_fh3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials

WARM_UP: Final = 0.1
"""Number of unmeasured warm-up operations, as a fraction of the measured ones."""


@dataclass(frozen=True, slots=True)
class Task:
    """The parameters of a metadata benchmark's client process.

    ``work`` selects the workload: nfs, postmark, mkdir or names.  The workload interprets the numeric fields.
    """

    cluster: str
    client: str
    work: str
    count: int = 0
    files: int = 0
    transactions: int = 0
    directory: int = 0


@dataclass(frozen=True, slots=True)
class _StartSample:
    """Resource usage and counters at the start of a measurement."""

    resources: ResourceSample
    cpu_s: float
    counters: dict[str, int]


class MeteredService:
    """A metadata service together with methods that measure the cost of calls to it."""

    def __init__(self, cluster: Cluster, core: QuClient, task: Task) -> None:
        self.core = core
        self.task = task
        self.n = cluster.n
        self.q = cluster.quorums.q
        self.service = MetadataService(core, cluster.n, secrets.randbits)
        self.credentials: Final = Credentials(os.getuid(), os.getgid())
        self._pids = [replica_pid(cluster, server) or 0 for server in range(cluster.n)]

    async def new_directory(self, prefix: str, first_server: int) -> nfs_fh3:
        """Create a top-level directory, and return its handle.

        Pick an id whose preferred quorum (the servers that clients contact first) starts at ``first_server``.

        The service chooses ids at random, so this creates directories until one fits, and leaves the others behind.
        """
        while True:
            name = f"{prefix}-{secrets.token_hex(6)}".encode()
            reply = await self.service.mkdir(self.credentials, ROOT, name, sattr3(mode=0o755))
            require_ok(reply.status, "MKDIR")
            if reply.obj % self.n == first_server:
                return reply.obj

    async def begin(self) -> _StartSample:
        """Sample CPU time and counters at the start of a measurement."""
        statuses = await ask_all(self.core, self.n)
        now = sample_resources(self._pids, statuses, [os.getppid()])
        return _StartSample(now, time.process_time(), self.core.statistics())

    async def end(self, start: _StartSample, latencies_ns: Sequence[int]) -> Figures:
        """Return the results of the measurement since ``start``, excluding the status requests that sample replicas."""
        cpu_s = time.process_time() - start.cpu_s
        counters = self.core.statistics()
        grown = {name: value - start.counters.get(name, 0) for name, value in counters.items()}
        window = MeasurementInterval(self.n, self.q, start.resources)
        after = sample_resources(self._pids, await ask_all(self.core, self.n), [os.getppid()])
        return window.figures(after, latencies_ns, None, cpu_s, rss_bytes(os.getpid()) / 1e6, grown)


@contextlib.asynccontextmanager
async def open_bench(task: Task) -> AsyncIterator[MeteredService]:
    """Connect to the task's cluster, and yield a :class:`MeteredService` for it."""
    cluster = load(Path(task.cluster))
    async with open_client(cluster, task.client, REGISTRY) as core:
        yield MeteredService(cluster, core, task)


class PhasedRun:
    """A benchmark run whose phases are measured separately.  Operations run one at a time."""

    def __init__(self, bench: MeteredService) -> None:
        self._bench = bench
        self._parts: list[Figures] = []
        self._latencies: array[int] = array("Q")

    async def measure(
        self, names: Figures, operations: Iterable[Operation], check: Callable[[Any], object] = lambda _: None
    ) -> None:
        """Run and measure one phase, and label its results with the fields in ``names``.

        Latencies exclude the time to generate an operation and to check its result.
        """
        latencies: array[int] = array("Q")
        clock = time.monotonic_ns
        start = await self._bench.begin()
        for operation in operations:
            began = clock()
            result = await operation()
            latencies.append(clock() - began)
            check(result)
        self._parts.append({**names, **await self._bench.end(start, latencies)})
        self._latencies.extend(latencies)

    def figures(self) -> Figures:
        """Return the results of the whole run, with those of each phase under "parts"."""
        return {**combined(self._parts, self._latencies, self._bench.n, self._bench.q), "parts": self._parts}


def step(text: str) -> None:
    """Send a progress message to the parent process."""
    closed_loop.send_message({"step": text})


def require_ok(status: nfsstat3, what: str) -> None:
    """Raise LocalError unless the NFS procedure ``what`` returned NFS3_OK."""
    if status is not nfsstat3.NFS3_OK:
        raise LocalError(f"{what} failed with {status.name}")
