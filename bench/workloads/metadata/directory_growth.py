"""Measure the cost of directory operations in a directory that already has many entries."""

from functools import partial
from typing import Final

from qunfs.bench.harness.metered_service import WARM_UP, MeteredService, PhasedRun, require_ok, step
from qunfs.bench.harness.result_format import Figures
from qunfs.nfs.types import COOKIE_VERIFIER, createmode3, nfs_fh3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError

PAGE_BYTES: Final = 4096
OLD: Final = b"old-"
"""Name prefix of the entries that the directory was pre-filled with."""


async def run_creations(bench: MeteredService) -> Figures:
    """Time CREATE, LOOKUP and REMOVE of new names and one page of READDIR, and return a result for each procedure."""
    count = bench.task.count
    warm_up = max(1, int(bench.task.count * WARM_UP))
    parts = PhasedRun(bench)
    handles: dict[int, nfs_fh3] = {}
    service = bench.service
    who = bench.credentials
    directory = bench.task.directory

    async def create(i: int) -> None:
        result = await service.create(who, directory, b"new-%d" % i, createmode3.GUARDED, sattr3(mode=0o644))
        require_ok(result.status, "CREATE")
        handles[i] = result.obj

    async def lookup(i: int) -> None:
        require_ok((await service.lookup(who, directory, b"new-%d" % i)).status, "LOOKUP")

    async def readdir(_: int) -> None:
        page = await service.readdir(who, directory, 0, COOKIE_VERIFIER, PAGE_BYTES)
        require_ok(page.status, "READDIR")
        if not any(entry.name.startswith(OLD) for entry in page.entries):
            raise LocalError("the directory does not list the names that were written into it")

    async def remove(i: int) -> None:
        require_ok((await service.remove(who, directory, b"new-%d" % i, handles[i])).status, "REMOVE")

    for operation in (create, lookup, readdir, remove):
        step(operation.__name__)
        for i in range(-warm_up, 0):
            await operation(i)
        await parts.measure({"operation": operation.__name__}, (partial(operation, i) for i in range(count)))
    return parts.figures()


async def make_directory(bench: MeteredService) -> Figures:
    """Create an empty directory in the root, stored on the same quorum of servers as the root, and return its id."""
    return {"directory": await bench.new_directory("scale", ROOT % bench.n)}
