"""Compare the cost of operations in a small and in a large directory.

``python -m qunfs.bench.workloads.scale.large_directory --entries 100 100000``.

Both directories are in one temporary cluster and are measured alternately, so that background load affects both.  Costs
are the CPU time of the replicas and of the client, because elapsed time is unreliable on a shared machine.
"""

import argparse
import contextlib
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from random import SystemRandom
from typing import Final

import trio

from qunfs.bench.harness.machine import warn_if_uncompiled
from qunfs.bench.harness.replicas import running_pids
from qunfs.bench.system import interruptible, temporary_replicas
from qunfs.client.driver.client import open_client
from qunfs.cluster import Cluster
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import COOKIE_VERIFIER, createmode3, nfs_fh3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials

CRED: Final = Credentials(0, 0)
BATCH: Final = 25
PAGE_BYTES: Final = 2048
"""READDIR page size: about fifty entries, so that even the small directory fills a page."""

Procedure = Callable[[nfs_fh3, int], Awaitable[nfsstat3]]


def name_of(number: int) -> bytes:
    """Return the fixed-length name of directory entry ``number``."""
    return b"entry%09d" % number


class DirectorySizeBenchmark:
    """One directory of each size, and the CPU time measured for NFS procedures in them."""

    def __init__(self, cluster: Cluster, service: MetadataService, sizes: list[int]) -> None:
        self.service = service
        self.sizes = sizes
        self.directories: dict[int, nfs_fh3] = {}
        self.replicas = running_pids(cluster)
        self.chance = SystemRandom()
        self.costs: dict[tuple[str, int], list[tuple[float, float]]] = {}

    async def fill(self) -> None:
        """Create the directories and their entries."""
        for size in self.sizes:
            reply = await self.service.mkdir(CRED, ROOT, b"of%d" % size, sattr3(mode=0o755))
            self.directories[size] = reply.obj
            for number in range(size):
                exit_unless_ok(await self.create(reply.obj, number))
                if number % 10_000 == 9_999:
                    print(f"{number + 1} entries", file=sys.stderr)

    async def create(self, directory: nfs_fh3, number: int) -> nfsstat3:
        return (await self.service.create(CRED, directory, name_of(number), createmode3.GUARDED)).status

    async def lookup(self, directory: nfs_fh3, number: int) -> nfsstat3:
        return (await self.service.lookup(CRED, directory, name_of(number))).status

    async def readdir(self, directory: nfs_fh3, number: int) -> nfsstat3:
        got = await self.service.readdir(CRED, directory, number, COOKIE_VERIFIER, PAGE_BYTES)
        assert len(got.entries) > PAGE_BYTES // 64
        return got.status

    async def remove(self, directory: nfs_fh3, number: int) -> nfsstat3:
        return (await self.service.remove(CRED, directory, name_of(number))).status

    async def batch(self, what: str, size: int, procedure: Procedure, numbers: list[int]) -> None:
        """Call a procedure once for each of ``numbers``, and record the mean CPU time per call."""
        replicas = self.replica_time()
        client = time.process_time()
        for number in numbers:
            exit_unless_ok(await procedure(self.directories[size], number))
        replicas_s = (self.replica_time() - replicas) / len(numbers)
        client_s = (time.process_time() - client) / len(numbers)
        self.costs.setdefault((what, size), []).append((replicas_s, client_s))

    def replica_time(self) -> float:
        """Return the replicas' total CPU seconds.  ``cpu_s`` may count in clock ticks, which are too coarse here."""
        tasks = [task for pid in self.replicas for task in Path(f"/proc/{pid}/task").iterdir()]
        return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9

    async def run(self, batches: int) -> None:
        """Measure ``batches`` batches of every procedure, alternating between the directories."""
        for number in range(batches):
            for size in self.sizes:
                old = [self.chance.randrange(size) for _ in range(BATCH)]
                begins = [self.chance.randrange(size - PAGE_BYTES // 32) for _ in range(BATCH)]
                new = [size + number * BATCH + i for i in range(BATCH)]
                await self.batch("create", size, self.create, new)
                await self.batch("lookup", size, self.lookup, old)
                await self.batch("readdir page", size, self.readdir, begins)
                await self.batch("remove", size, self.remove, new)

    def table(self) -> str:
        """Return a Markdown table of the median microseconds per operation over all batches."""
        lines = [
            "| | entries | replicas | client | against the smallest |",
            "| --- | --- | --- | --- | --- |",
        ]
        for (what, size), costs in sorted(self.costs.items()):
            replicas, client = [statistics.median(column) * 1e6 for column in zip(*costs, strict=True)]
            ratio = statistics.median(map(sum, costs)) / statistics.median(map(sum, self.costs[what, self.sizes[0]]))
            lines.append(f"| {what} | {size} | {replicas:.0f} us | {client:.0f} us | {ratio:.2f} |")
        return "\n".join(lines)


def exit_unless_ok(status: nfsstat3) -> None:
    """Exit the program unless ``status`` is NFS3_OK."""
    if status is not nfsstat3.NFS3_OK:
        raise SystemExit(f"a procedure failed: {status.name}")


@contextlib.contextmanager
def temporary_cluster(b: int) -> Iterator[Cluster]:
    """Run a temporary cluster without fsync during the block."""
    with temporary_replicas(b, "async") as system:
        yield system.cluster


async def measure(cluster: Cluster, sizes: list[int], batches: int) -> str:
    """Fill the directories, run the measurement, and return the table of costs."""
    async with open_client(cluster, None, REGISTRY) as core:
        measurement = DirectorySizeBenchmark(
            cluster, MetadataService(core, cluster.n, SystemRandom().getrandbits), sizes
        )
        await measurement.fill()
        await measurement.run(1)
        measurement.costs.clear()  # Discard the first batch, which is slower because it is the warm-up.
        await measurement.run(batches)
        return measurement.table()


def main() -> None:
    """Measure and print the table."""
    parser = argparse.ArgumentParser(prog="python -m qunfs.bench.workloads.scale.large_directory", description=__doc__)
    parser.add_argument("--entries", type=int, nargs="+", default=[100, 100_000])
    parser.add_argument("-b", type=int, default=0, help="malevolent replicas to tolerate")
    parser.add_argument("--batches", type=int, default=40, help=f"batches of {BATCH} calls per procedure")
    options = parser.parse_args()
    with interruptible(), temporary_cluster(options.b) as cluster:
        print(trio.run(measure, cluster, options.entries, options.batches))
    warn_if_uncompiled()


if __name__ == "__main__":
    main()
