"""The speed of directory operations in a tree of a given size.  They bypass the mount, whose caches would hide it."""

from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs import tree_dump, tree_loader
from qunfs.bench.jobs.checks import Count, Natural, require
from qunfs.bench.jobs.nfs import numbered, time_calls
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.jobs.service_calls import Caller, Loops, callers
from qunfs.bench.jobs.whole_cluster import WholeClusterJob
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case
from qunfs.nfs.types import COOKIE_VERIFIER, createmode3, sattr3
from qunfs.objects.ids import ROOT

_PAGE_BYTES: Final = 4096


@dataclass
class Scale(WholeClusterJob, ProtocolJob):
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
        with callers(target, _loops) as client:
            for name in ("create", "lookup", "readdir", "remove"):
                time_calls(client, meter, name, self.count)


async def _loops(caller: Caller) -> Loops:
    """Return the procedures' loops, in the first directory of the tree."""
    call, service = caller.call, caller.service
    home = (await call(service.lookup, ROOT, tree_dump.NAMES[0] % 0)).object
    made = defaultdict[str, list[int]](list)

    async def readdir(_: int) -> None:
        page = await call(service.readdir, home, 0, COOKIE_VERIFIER, _PAGE_BYTES)
        is_listed = any(entry.name == tree_dump.NAMES[1] % 0 for entry in page.entries)
        require(is_listed, "the directory does not list the names that were loaded into it")

    calls: dict[str, Callable[[int], Awaitable[object]]] = {
        "create": lambda i: call(service.create, home, b"new-%d" % i, createmode3.GUARDED, sattr3(mode=0o644)),
        "lookup": lambda i: call(service.lookup, home, b"new-%d" % i),
        "readdir": readdir,
        "remove": lambda i: call(service.remove, home, b"new-%d" % i, made["create"][i]),
    }
    return numbered(calls, made)
