"""The speed of directory operations in a tree of a given size.  They bypass the mount, whose caches would hide it."""

import secrets
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs import tree_dump, tree_loader
from qunfs.bench.jobs.checks import Count, Natural
from qunfs.bench.jobs.service_calls import require_ok
from qunfs.bench.jobs.whole_cluster import WholeClusterJob
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case
from qunfs.client.driver.client import QuClient
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import COOKIE_VERIFIER, createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError

_PAGE_BYTES: Final = 4096


@dataclass
class Scale(WholeClusterJob):
    """Time `count` calls of create, lookup, readdir and remove in a directory of `names`, in a tree of `files`."""

    names: Count = 1000
    files: Natural = 0
    """The files of all directories, if there are more than ``names``."""
    count: Count = 300

    @property
    def case(self) -> Case:
        settings = frozendict(size=self.names, files=max(self.names, self.files), count=self.count)
        return Case(workload="scale", operation="namespace", variant="names", settings=settings)

    def run(self, target: Target, meter: Meter) -> None:
        meter.progress("loading the tree")
        tree_loader.load(target.system, max(self.names, self.files), self.names)
        calls = _Calls()
        target.servers.run(partial(calls.open, target.servers.n))
        for call in (calls.create, calls.lookup, calls.readdir, calls.remove):
            meter.progress(call.__name__)
            target.servers.run(partial(_repeat, call, range(-max(1, self.count // 10), 0), []))  # The warm-up.
            with meter.timed(call.__name__) as timed:
                timed.latencies_ns = latencies_ns = list[int]()
                before_s = time.process_time()
                target.servers.run(partial(_repeat, call, range(self.count), latencies_ns))
                timed.client_cpu_s = time.process_time() - before_s
            timed.operations = self.count


async def _repeat(call: Callable[[bytes], Awaitable[None]], numbers: range, into_ns: list[int], _: QuClient) -> None:
    for number in numbers:
        began = time.perf_counter_ns()
        await call(b"new-%d" % number)
        into_ns.append(time.perf_counter_ns() - began)


class _Calls:
    """The procedures, in the first directory of the tree.  They raise LocalError."""

    async def open(self, n: int, core: QuClient) -> None:
        self._service = MetadataService(core, n, secrets.randbits)
        found = await self._service.lookup(SUPERUSER, ROOT, tree_dump.NAMES[0] % 0)
        require_ok(found.status, "LOOKUP")
        self._directory = found.object
        self._handles: dict[bytes, int] = {}

    async def create(self, name: bytes) -> None:
        made = await self._service.create(SUPERUSER, self._directory, name, createmode3.GUARDED, sattr3(mode=0o644))
        require_ok(made.status, "CREATE")
        self._handles[name] = made.obj

    async def lookup(self, name: bytes) -> None:
        require_ok((await self._service.lookup(SUPERUSER, self._directory, name)).status, "LOOKUP")

    async def readdir(self, _: bytes) -> None:
        page = await self._service.readdir(SUPERUSER, self._directory, 0, COOKIE_VERIFIER, _PAGE_BYTES)
        require_ok(page.status, "READDIR")
        if not any(entry.name == tree_dump.NAMES[1] % 0 for entry in page.entries):
            raise LocalError("the directory does not list the names that were loaded into it")

    async def remove(self, name: bytes) -> None:
        require_ok((await self._service.remove(SUPERUSER, self._directory, name, self._handles[name])).status, "REMOVE")
