"""The latency of each NFSv3 procedure (paper section 4.4, Table 3)."""

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.service_calls import Caller, open_caller, require_ok, suits_without_mount
from qunfs.bench.measure.client_loop import Load, Order
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case, Cell
from qunfs.bench.system import scratch_name
from qunfs.nfs.types import ACCESS3_READ, COOKIE_VERIFIER, createmode3, ftype3, nfs_fh3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError

_LISTED: Final = 16
"""Number of entries in the directory that READDIR and READDIRPLUS list."""
_PAGE_BYTES: Final = 8192
_TARGETS: Final = "targets"
"""The loop that creates the files that RENAME overwrites, so that it updates four objects."""


class Procedure(NamedTuple):
    """Whether a procedure is a query or an update, and the objects that it touches."""

    type: str
    objects: str


PROCEDURES: Final = {
    "create": Procedure("update", "attr. & dir."),
    "mkdir": Procedure("update", "2 dir."),
    "symlink": Procedure("update", "attr. & dir."),
    "mknod": Procedure("update", "attr. & dir."),
    "getattr": Procedure("query", "attribute"),
    "access": Procedure("query", "attribute"),
    "lookup": Procedure("query", "dir. & attr."),
    "readlink": Procedure("query", "attribute"),
    "readdir": Procedure("query", "directory"),
    "readdirplus": Procedure("query", f"dir. & {_LISTED} attr."),
    "fsstat": Procedure("query", "directory"),
    "fsinfo": Procedure("query", "directory"),
    "pathconf": Procedure("query", "directory"),
    "setattr": Procedure("update", "attribute"),
    "link": Procedure("update", "attr. & dir."),
    "rename": Procedure("update", "2 attr. & 2 dir."),
    "remove": Procedure("update", "attr. & dir."),
    "rmdir": Procedure("update", "2 dir."),
}
"""Earlier procedures create the files that later ones need."""


@dataclass
class Nfs(Job):
    """Call each NFS procedure `count` times, without a mount."""

    count: int = 500

    @property
    def case(self) -> Case:
        return Case(workload="nfs", operation="all procedures", settings=frozendict(count=self.count))

    @property
    def needs(self) -> Needs:
        return Needs(is_temporary=True)

    def suits(self, cell: Cell) -> bool:
        return suits_without_mount(cell)

    def check(self) -> None:
        if self.count < 1:
            raise LocalError("nfs: give a count of 1 or more")

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        warm_up = max(1, self.count // 10)
        with client_processes([partial(_open, system.cluster.directory, system.clients[-1])], target.scratch) as client:
            for name, procedure in PROCEDURES.items():
                meter.progress(name)
                if name == "rename":
                    client.untimed(Order(count=warm_up + self.count, loops=_TARGETS))
                client.untimed(Order(count=warm_up, loops=name))
                timed, _ = client.run(meter, Order(count=self.count, loops=name), part=name)
                timed.extra |= procedure._asdict()


@asynccontextmanager
async def _open(cluster: Path, client: str) -> AsyncIterator[Load]:
    made = defaultdict[str, list[nfs_fh3]](list)

    async def call_next(name: str, call: Callable[[int], Awaitable[Any]]) -> None:
        reply = await call(len(made[name]))
        require_ok(reply.status, name.upper())
        made[name].append(getattr(reply, "obj", 0))

    async with open_caller(cluster, client) as caller:
        calls = await _calls(caller, made)
        yield Load({name: [partial(call_next, name, call)] for name, call in calls.items()}, [caller.core])


async def _calls(caller: Caller, made: Mapping[str, list[nfs_fh3]]) -> dict[str, Callable[[int], Awaitable[Any]]]:
    """Return a function for each procedure that makes its i-th call.  ``made`` has the handles from earlier calls."""
    service = caller.service
    who = caller.credentials
    top = await caller.mkdir(ROOT, scratch_name())
    # They are siblings, as is typical of directories between which files are moved.
    work, other, listed = [await caller.mkdir(top, name) for name in ("work", "other", "listed")]
    for number in range(_LISTED):
        await caller.create(listed, f"file-{number}")
    files = made["create"]
    return {
        "create": lambda i: service.create(who, work, b"f%d" % i, createmode3.GUARDED, sattr3(mode=0o644)),
        "mkdir": lambda i: service.mkdir(who, work, b"d%d" % i, sattr3(mode=0o755)),
        "symlink": lambda i: service.symlink(who, work, b"s%d" % i, sattr3(mode=0o777), b"../somewhere/else"),
        "mknod": lambda i: service.mknod(who, work, b"p%d" % i, ftype3.NF3FIFO, sattr3(mode=0o644)),
        "getattr": lambda i: service.getattr(who, files[i]),
        "access": lambda i: service.access(who, files[i], ACCESS3_READ),
        "lookup": lambda i: service.lookup(who, work, b"f%d" % i),
        "readlink": lambda i: service.readlink(who, made["symlink"][i]),
        "readdir": lambda _: service.readdir(who, listed, 0, COOKIE_VERIFIER, _PAGE_BYTES),
        "readdirplus": lambda _: service.readdirplus(who, listed, 0, COOKIE_VERIFIER, _PAGE_BYTES, _PAGE_BYTES),
        "fsstat": lambda _: service.fsstat(who, ROOT),
        "fsinfo": lambda _: service.fsinfo(who, ROOT),
        "pathconf": lambda _: service.pathconf(who, listed),
        "setattr": lambda i: service.setattr(who, files[i], sattr3(mode=0o600)),
        "link": lambda i: service.link(who, files[i], work, b"l%d" % i),
        _TARGETS: lambda i: service.create(who, other, b"t%d" % i, createmode3.GUARDED, sattr3(mode=0o644)),
        "rename": lambda i: service.rename(
            who, work, b"f%d" % i, other, b"t%d" % i, hint=files[i], to_hint=made[_TARGETS][i]
        ),
        "remove": lambda i: service.remove(who, work, b"s%d" % i, made["symlink"][i]),
        "rmdir": lambda i: service.rmdir(who, work, b"d%d" % i, made["mkdir"][i]),
    }
