"""Create, modify and remove files with the MetadataService calls that a mount would make, in concurrent loops."""

import secrets
from array import array
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from itertools import batched, count
from pathlib import Path
from random import Random
from typing import Final

from qunfs.bench.jobs.service_calls import Caller
from qunfs.bench.measure.client_loop import Load, Operation
from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.holder import HISTORIES_KEPT, LeaseHoldingClient
from qunfs.cluster import load
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT

LOOPS: Final = 16
PER_DIRECTORY: Final = 100
_SIZE_MAX: Final = 100_000


@asynccontextmanager
async def open_files(directory: Path, name: str, removed: int, live: int) -> AsyncIterator[Load]:
    """Yield the loops "removed" and "live", which end after that many files, and the endless "churn".

    The client takes delegations as a mount does, because the replicas use space to record them too.
    """
    cluster = load(directory)
    core = LeaseHoldingClient(cluster, name, REGISTRY, HISTORIES_KEPT)
    async with core.running():
        core.delegate(Mode.WRITE_THROUGH, secrets.token_bytes(16), Backlog())
        files = _Files(core, cluster.n)
        loops: dict[str, list[Operation]] = {"churn": [files.transaction] * LOOPS}
        for what, total in (("removed", removed), ("live", live)):
            sizes = map(len, batched(range(total), PER_DIRECTORY, strict=False))
            loops[what] = [files.filling(sizes, is_kept=what == "live").__anext__ for _ in range(LOOPS)]
        yield Load(loops, [core])


class _Files(Caller):
    """The live files and their directories."""

    def __init__(self, core: QuClient, n: int) -> None:
        super().__init__(core, n)
        self._rng = Random(1)  # noqa: S311 - only picks sizes and files
        self._names = (f"file-{number:07}.txt" for number in count(1))
        self._files = array("Q")
        self._directories = array("Q")

    async def filling(self, sizes: Iterator[int], *, is_kept: bool) -> AsyncIterator[None]:
        """Fill a new directory for each size, and remove it unless ``is_kept``.  Each step makes or removes a file.

        Only one loop uses a directory, so that the client never batches concurrent updates to it.
        """
        for size in sizes:
            directory = await self.mkdir(ROOT, name := next(self._names))
            files = []
            for _ in range(size):
                files.append(await self._written(directory))
                yield
            if is_kept:
                self._directories.append(directory)
                self._files.extend(obj for _, obj in files)
                continue
            for file in files:
                await self.call(self.service.remove, directory, *file)
                yield
            await self.call(self.service.rmdir, ROOT, name.encode(), directory)

    async def transaction(self) -> None:
        """Change the size of a random live file, then create and remove a file in a random directory."""
        file = self._rng.choice(self._files)
        await self.call(self.service.getattr, file)
        await self.wrote(file, self._rng.randint(1, _SIZE_MAX))
        directory = self._rng.choice(self._directories)
        await self.call(self.service.remove, directory, *await self._written(directory))

    async def _written(self, directory: int) -> tuple[bytes, int]:
        file = await self.create(directory, name := next(self._names))
        await self.wrote(file, self._rng.randint(1, _SIZE_MAX))
        return name.encode(), file
