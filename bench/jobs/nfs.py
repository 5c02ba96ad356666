"""The latency of each NFSv3 procedure (paper section 4.4, Table 3)."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.checks import Count
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.jobs.service_calls import Caller, Loops, callers
from qunfs.bench.measure.client_loop import Order
from qunfs.bench.measure.clients import Clients
from qunfs.bench.measure.meter import Meter, Timed
from qunfs.bench.rows import Case
from qunfs.bench.system import scratch_name
from qunfs.nfs.types import ACCESS3_READ, COOKIE_VERIFIER, createmode3, ftype3, nfs_fh3, sattr3
from qunfs.objects.ids import ROOT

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
class Nfs(ProtocolJob):
    """Call each NFS procedure `count` times, without a mount."""

    count: Count = 500

    @property
    def case(self) -> Case:
        return Case(workload="nfs", operation="all procedures", settings=frozendict(count=self.count))

    def run(self, target: Target, meter: Meter) -> None:
        with callers(target, _loops) as client:
            for name, procedure in PROCEDURES.items():
                if name == "rename":
                    client.untimed(Order(count=_warm_up(self.count) + self.count, loops=_TARGETS), meter.progress)
                time_calls(client, meter, name, self.count).extra |= procedure._asdict()


def _warm_up(count: int) -> int:
    return max(1, count // 10)


def time_calls(client: Clients, meter: Meter, name: str, count: int) -> Timed:
    """Warm up the loop ``name``, and time ``count`` operations as a part of that name."""
    meter.progress(name)
    client.untimed(Order(count=_warm_up(count), loops=name), meter.progress)
    return client.run(meter, Order(count=count, loops=name), part=name)[0]


def numbered(calls: Mapping[str, Callable[[int], Awaitable[Any]]], made: defaultdict[str, list[nfs_fh3]]) -> Loops:
    """Return a loop for each function that makes an i-th call.  ``made`` gets the handles in their replies."""

    async def call_next(name: str) -> None:
        made[name].append(getattr(await calls[name](len(made[name])), "obj", 0))

    return {name: [partial(call_next, name)] for name in calls}


async def _loops(caller: Caller) -> Loops:
    call, service = caller.call, caller.service
    top = await caller.mkdir(ROOT, scratch_name())
    # They are siblings, as is typical of directories between which files are moved.
    work, other, listed = [await caller.mkdir(top, name) for name in ("work", "other", "listed")]
    for number in range(_LISTED):
        await caller.create(listed, f"file-{number}")
    made = defaultdict[str, list[nfs_fh3]](list)
    files = made["create"]
    calls: dict[str, Callable[[int], Awaitable[Any]]] = {
        "create": lambda i: call(service.create, work, b"f%d" % i, createmode3.GUARDED, sattr3(mode=0o644)),
        "mkdir": lambda i: call(service.mkdir, work, b"d%d" % i, sattr3(mode=0o755)),
        "symlink": lambda i: call(service.symlink, work, b"s%d" % i, sattr3(mode=0o777), b"../somewhere/else"),
        "mknod": lambda i: call(service.mknod, work, b"p%d" % i, ftype3.NF3FIFO, sattr3(mode=0o644)),
        "getattr": lambda i: call(service.getattr, files[i]),
        "access": lambda i: call(service.access, files[i], ACCESS3_READ),
        "lookup": lambda i: call(service.lookup, work, b"f%d" % i),
        "readlink": lambda i: call(service.readlink, made["symlink"][i]),
        "readdir": lambda _: call(service.readdir, listed, 0, COOKIE_VERIFIER, _PAGE_BYTES),
        "readdirplus": lambda _: call(service.readdirplus, listed, 0, COOKIE_VERIFIER, _PAGE_BYTES, _PAGE_BYTES),
        "fsstat": lambda _: call(service.fsstat, ROOT),
        "fsinfo": lambda _: call(service.fsinfo, ROOT),
        "pathconf": lambda _: call(service.pathconf, listed),
        "setattr": lambda i: call(service.setattr, files[i], sattr3(mode=0o600)),
        "link": lambda i: call(service.link, files[i], work, b"l%d" % i),
        _TARGETS: lambda i: call(service.create, other, b"t%d" % i, createmode3.GUARDED, sattr3(mode=0o644)),
        "rename": lambda i: call(
            service.rename, work, b"f%d" % i, other, b"t%d" % i, hint=files[i], to_hint=made[_TARGETS][i]
        ),
        "remove": lambda i: call(service.remove, work, b"s%d" % i, made["symlink"][i]),
        "rmdir": lambda i: call(service.rmdir, work, b"d%d" % i, made["mkdir"][i]),
    }
    return numbered(calls, made)
