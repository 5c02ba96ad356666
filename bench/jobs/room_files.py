"""Create, modify and remove files with the MetadataService calls that a mount would make, in concurrent loops."""

import contextlib
import os
import secrets
import time
from array import array
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from random import Random
from typing import Final

import trio

from qunfs.base.exception_groups import main_error
from qunfs.bench.cells.monitor import ReplicaMonitor
from qunfs.bench.jobs.service_calls import require_ok
from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.holder import HISTORIES_KEPT, LeaseHoldingClient
from qunfs.cluster import Cluster
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials

LOOPS: Final = 16
PER_DIRECTORY: Final = 100
_SIZE_MAX: Final = 100_000


@contextlib.asynccontextmanager
async def holding_client(cluster: Cluster, name: str) -> AsyncIterator[QuClient]:
    """Yield a client that takes delegations as a mount does, because the replicas use space to record them too."""
    client = LeaseHoldingClient(cluster, name, REGISTRY, HISTORIES_KEPT)
    async with client.running():
        client.delegate(Mode.WRITE_THROUGH, secrets.token_bytes(16), Backlog())
        yield client


class FileWorkload:
    """A workload that creates, modifies and removes files.  Methods raise LocalError.

    Each directory is filled by a single task, so that the client never batches concurrent updates to it.
    """

    def __init__(self, servers: ReplicaMonitor) -> None:
        self._servers = servers
        self._credentials = Credentials(os.getuid(), os.getgid())
        self._rng = Random(1)  # noqa: S311 - only picks sizes and files
        self._store = secrets.token_bytes(16)
        """Dummy id of the local contents folder that supposedly holds the files' data."""
        self._files = array("Q")
        self._directories = array("Q")
        self._names = 0

    def make(self, count: int, is_kept: bool, on_progress: Callable[[int], object]) -> None:
        """Create ``count`` files in new directories.  Unless ``is_kept``, remove the files and directories again."""
        for done in range(0, count, LOOPS * PER_DIRECTORY):
            end = min(count, done + LOOPS * PER_DIRECTORY)
            counts = [min(PER_DIRECTORY, end - first) for first in range(done, end, PER_DIRECTORY)]
            self._run_concurrently(lambda service, files: self._fill(service, files, is_kept), counts)
            on_progress(end)

    def churn(self, seconds: float) -> list[int]:
        """Run transactions for ``seconds``, and return their latencies in nanoseconds.

        A transaction changes the size of a random live file, then creates and removes a file in a random directory.
        """
        latencies_ns: list[int] = []
        until = time.monotonic() + seconds

        async def loop(service: MetadataService, _: int) -> None:
            while time.monotonic() < until:
                began = time.perf_counter_ns()
                file = self._rng.choice(self._files)
                require_ok((await service.getattr(self._credentials, file)).status, "GETATTR")
                await self._commit_size(service, file)
                directory = self._rng.choice(self._directories)
                await self._remove(service, directory, *await self._create(service, directory))
                latencies_ns.append(time.perf_counter_ns() - began)

        self._run_concurrently(loop, range(LOOPS))
        return latencies_ns

    def _run_concurrently(self, work: Callable[[MetadataService, int], Awaitable[None]], each: Iterable[int]) -> None:
        """Run ``work`` concurrently for every value in ``each``, and wait for all calls to finish."""

        async def run(core: QuClient) -> None:
            service = MetadataService(core, self._servers.n, secrets.randbits)
            async with trio.open_nursery() as nursery:
                for number in each:
                    nursery.start_soon(work, service, number)

        try:
            self._servers.run(run)
        except ExceptionGroup as group:
            raise main_error(group) from None

    def _name(self) -> bytes:
        self._names += 1
        return b"file-%07d.txt" % self._names

    async def _fill(self, service: MetadataService, count: int, is_kept: bool) -> None:
        name = self._name()
        reply = await service.mkdir(self._credentials, ROOT, name, sattr3(mode=0o755))
        require_ok(reply.status, "MKDIR")
        files = [await self._create(service, reply.obj) for _ in range(count)]
        if is_kept:
            self._directories.append(reply.obj)
            self._files.extend(obj for _, obj in files)
            return
        for file in files:
            await self._remove(service, reply.obj, *file)
        require_ok((await service.rmdir(self._credentials, ROOT, name, reply.obj)).status, "RMDIR")

    async def _create(self, service: MetadataService, directory: int) -> tuple[bytes, int]:
        name = self._name()
        reply = await service.create(self._credentials, directory, name, createmode3.GUARDED, sattr3(mode=0o644))
        require_ok(reply.status, "CREATE")
        await self._commit_size(service, reply.obj)
        return name, reply.obj

    async def _commit_size(self, service: MetadataService, file: int) -> None:
        """Set a random size, with the SETATTR that a mount sends when a written file is closed."""
        size = self._rng.randint(1, _SIZE_MAX)
        now = time.time_ns()
        wrote = sattr3(size=size, mtime=now, wrote=True, store=self._store, when=now)
        require_ok((await service.setattr(self._credentials, file, wrote)).status, "SETATTR")

    async def _remove(self, service: MetadataService, directory: int, name: bytes, file: int) -> None:
        require_ok((await service.remove(self._credentials, directory, name, file)).status, "REMOVE")
