"""The metadata service as benchmarks use it, and what its use costs."""

import contextlib
import os
import secrets
import time
from array import array
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from qunfs import cluster
from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import Operation
from qunfs.bench.harness.document import Figures
from qunfs.bench.harness.processor import rss_bytes
from qunfs.bench.harness.replicas import ask_all
from qunfs.bench.harness.runs import Look, Window, combined, look
from qunfs.cluster import Cluster
from qunfs.driver.client import QuClient, open_client
from qunfs.host.processes import replica_pid
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfs_fh3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials

WARM_UP: Final = 0.1
"""Share of the operations of a part that come before it and are not measured."""


@dataclass(frozen=True, slots=True)
class Task:
    """What the process does: ``work`` is nfs, postmark, mkdir or names; the numbers are what that takes."""

    cluster: str
    client: str
    work: str
    count: int = 0
    files: int = 0
    transactions: int = 0
    directory: int = 0


@dataclass(frozen=True, slots=True)
class _Start:
    """The beginning of a part."""

    look: Look
    cpu_s: float
    counters: dict[str, int]


class Bench:
    """A service, and what its use costs."""

    def __init__(self, loaded: Cluster, core: QuClient, task: Task) -> None:
        self.core, self.task = core, task
        self.n, self.q = loaded.n, loaded.quorums.q
        self.service = MetadataService(core, loaded.n, secrets.randbits)
        self.credentials: Final = Credentials(os.getuid(), os.getgid())
        self._pids = [replica_pid(loaded, server) or 0 for server in range(loaded.n)]

    async def new_directory(self, prefix: str, first_server: int) -> nfs_fh3:
        """One below the root, whose preferred quorum begins with a certain server."""
        while True:
            name = f"{prefix}-{secrets.token_hex(6)}".encode()
            made = await self.service.mkdir(self.credentials, ROOT, name, sattr3(mode=0o755))
            sound(made.status, "MKDIR")
            if made.obj % self.n == first_server:
                return made.obj

    async def begin(self) -> _Start:
        """A part begins."""
        told = await ask_all(self.core, self.n)
        now = look(self._pids, told, [os.getppid()])
        return _Start(now, time.process_time(), self.core.statistics())

    async def end(self, start: _Start, latencies_ns: Sequence[int]) -> Figures:
        """A part has ended: its figures, the questions how the replicas are left out."""
        cpu_s = time.process_time() - start.cpu_s
        counters = self.core.statistics()
        grown = {name: value - start.counters.get(name, 0) for name, value in counters.items()}
        window = Window(self.n, self.q, start.look)
        after = look(self._pids, await ask_all(self.core, self.n), [os.getppid()])
        return window.figures(after, latencies_ns, None, cpu_s, rss_bytes(os.getpid()) / 1e6, grown)


@contextlib.asynccontextmanager
async def open_bench(task: Task) -> AsyncIterator[Bench]:
    """The service of a task's cluster, for the block."""
    loaded = cluster.load(Path(task.cluster))
    async with open_client(loaded, task.client, REGISTRY) as core:
        yield Bench(loaded, core, task)


class Parts:
    """A run that is measured in parts, one operation at a time."""

    def __init__(self, bench: Bench) -> None:
        self._bench = bench
        self._parts: list[Figures] = []
        self._latencies: array[int] = array("Q")

    async def measure(
        self, names: Figures, operations: Iterable[Operation], check: Callable[[Any], object] = lambda _: None
    ) -> None:
        """A further part, which ``names`` describes.  Making operations and checking results are in no latency."""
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
        """Those of all together, and of each."""
        return {**combined(self._parts, self._latencies, self._bench.n, self._bench.q), "parts": self._parts}


def step(text: str) -> None:
    """Say how far it is."""
    closed_loop.say({"step": text})


def sound(status: nfsstat3, what: str) -> None:
    """Raises LocalError unless a procedure did what it was asked."""
    if status is not nfsstat3.NFS3_OK:
        raise LocalError(f"{what} was answered with {status.name}")
