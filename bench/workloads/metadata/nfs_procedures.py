"""Measure the latency of each NFSv3 procedure by calling it repeatedly (paper section 4.4, Table 3)."""

import secrets
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from qunfs.bench.harness.metered_service import WARM_UP, MeteredService, PhasedRun, require_ok, step
from qunfs.bench.harness.result_format import Figures
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import (
    ACCESS3_READ,
    COOKIE_VERIFIER,
    createmode3,
    ftype3,
    nfs_fh3,
    nfsstat3,
    sattr3,
)
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials

LISTED: Final = 16
"""Number of entries in the directory that READDIR and READDIRPLUS list."""
PAGE_BYTES: Final = 8192


class Result(Protocol):
    """The result of any NFS procedure."""

    @property
    def status(self) -> nfsstat3:
        """The NFS status code of the call."""


class Caller(Protocol):
    """A service and the credentials with which to call its procedures."""

    @property
    def service(self) -> MetadataService:
        """The service that implements the NFS procedures."""

    @property
    def credentials(self) -> Credentials:
        """The user and group ids to make the calls with."""


@dataclass(frozen=True, slots=True)
class Procedure:
    """One procedure to measure.

    ``type`` is "query" or "update", ``objects`` describes the objects that it touches, and ``call(i)`` makes the i-th
    call.
    """

    name: str
    type: str
    objects: str
    call: Callable[[int], Awaitable[Result]]


class FileHandles:
    """Handles of the directories and files that the procedures work on, added as they are created.

    Files are created in ``work`` and renamed into ``other``, and ``listed`` is the directory that is listed.  The dicts
    are keyed by the number of the call, which is negative during the warm-up.  ``links`` are symbolic links, and
    ``targets`` are the files that RENAME overwrites.
    """

    def __init__(self, work: nfs_fh3, other: nfs_fh3, listed: nfs_fh3) -> None:
        self.work = work
        self.other = other
        self.listed = listed
        self.files: dict[int, nfs_fh3] = {}
        self.links: dict[int, nfs_fh3] = {}
        self.directories: dict[int, nfs_fh3] = {}
        self.targets: dict[int, nfs_fh3] = {}


async def make_places(caller: Caller) -> FileHandles:
    """Create the three working directories under a new common parent, and fill the one that is listed.

    They are siblings, as is typical of directories between which files are moved.
    """
    service = caller.service
    who = caller.credentials
    result = await service.mkdir(who, ROOT, f"bench-{secrets.token_hex(6)}".encode(), sattr3(mode=0o755))
    require_ok(result.status, "MKDIR")
    top = result.obj
    places = []
    for name in (b"work", b"other", b"listed"):
        result = await service.mkdir(who, top, name, sattr3(mode=0o755))
        require_ok(result.status, "MKDIR")
        places.append(result.obj)
    for i in range(LISTED):
        result = await service.create(who, places[2], b"file-%d" % i, createmode3.GUARDED, sattr3(mode=0o644))
        require_ok(result.status, "CREATE")
    return FileHandles(*places)


def parts(caller: Caller, places: FileHandles) -> Iterator[Procedure]:
    """Yield the procedures, ordered so that earlier ones create the files that later ones need."""
    yield from _creating_procedures(caller, places)
    yield from _query_procedures(caller, places)
    yield from _modifying_procedures(caller, places)


def _creating_procedures(caller: Caller, places: FileHandles) -> Iterator[Procedure]:
    """Yield the procedures that create objects."""
    service = caller.service
    who = caller.credentials
    work = places.work

    async def create(i: int) -> Result:
        reply = await service.create(who, work, b"f%d" % i, createmode3.GUARDED, sattr3(mode=0o644))
        places.files[i] = reply.obj
        return reply

    async def symlink(i: int) -> Result:
        reply = await service.symlink(who, work, b"s%d" % i, sattr3(mode=0o777), b"../somewhere/else")
        places.links[i] = reply.obj
        return reply

    async def mkdir(i: int) -> Result:
        reply = await service.mkdir(who, work, b"d%d" % i, sattr3(mode=0o755))
        places.directories[i] = reply.obj
        return reply

    yield Procedure("create", "update", "attr. & dir.", create)
    yield Procedure("mkdir", "update", "2 dir.", mkdir)
    yield Procedure("symlink", "update", "attr. & dir.", symlink)
    yield Procedure(
        "mknod", "update", "attr. & dir.",
        lambda i: service.mknod(who, work, b"p%d" % i, ftype3.NF3FIFO, sattr3(mode=0o644)),
    )  # fmt: skip


def _query_procedures(caller: Caller, places: FileHandles) -> Iterator[Procedure]:
    """Yield the procedures that change nothing."""
    service = caller.service
    who = caller.credentials
    files = places.files
    listed = places.listed
    yield Procedure("getattr", "query", "attribute", lambda i: service.getattr(who, files[i]))
    yield Procedure("access", "query", "attribute", lambda i: service.access(who, files[i], ACCESS3_READ))
    yield Procedure("lookup", "query", "dir. & attr.", lambda i: service.lookup(who, places.work, b"f%d" % i))
    yield Procedure("readlink", "query", "attribute", lambda i: service.readlink(who, places.links[i]))
    yield Procedure(
        "readdir", "query", "directory", lambda _: service.readdir(who, listed, 0, COOKIE_VERIFIER, PAGE_BYTES)
    )
    yield Procedure(
        "readdirplus", "query", f"dir. & {LISTED} attr.",
        lambda _: service.readdirplus(who, listed, 0, COOKIE_VERIFIER, PAGE_BYTES, PAGE_BYTES),
    )  # fmt: skip
    yield Procedure("fsstat", "query", "directory", lambda _: service.fsstat(who, ROOT))
    yield Procedure("fsinfo", "query", "directory", lambda _: service.fsinfo(who, ROOT))
    yield Procedure("pathconf", "query", "directory", lambda _: service.pathconf(who, listed))


def _modifying_procedures(caller: Caller, places: FileHandles) -> Iterator[Procedure]:
    """Yield the procedures that change or remove existing objects."""
    service = caller.service
    who = caller.credentials
    files = places.files
    work = places.work
    other = places.other
    yield Procedure("setattr", "update", "attribute", lambda i: service.setattr(who, files[i], sattr3(mode=0o600)))
    yield Procedure("link", "update", "attr. & dir.", lambda i: service.link(who, files[i], work, b"l%d" % i))
    yield Procedure(
        "rename", "update", "2 attr. & 2 dir.",
        lambda i: service.rename(
            who, work, b"f%d" % i, other, b"t%d" % i, hint=files[i], to_hint=places.targets[i]
        ),
    )  # fmt: skip
    yield Procedure(
        "remove", "update", "attr. & dir.", lambda i: service.remove(who, work, b"s%d" % i, places.links[i])
    )
    yield Procedure("rmdir", "update", "2 dir.", lambda i: service.rmdir(who, work, b"d%d" % i, places.directories[i]))


async def run_parts(bench: MeteredService) -> Figures:
    """Call each procedure ``bench.task.count`` times, and return the overall and per-procedure results."""
    places = await make_places(bench)
    warm_up = max(1, int(bench.task.count * WARM_UP))
    measured = PhasedRun(bench)
    for part in parts(bench, places):
        step(part.name)
        if part.name == "rename":
            for i in range(-warm_up, bench.task.count):
                await make_target(bench, places, i)
        check = partial(_check, part)
        for i in range(-warm_up, 0):
            check(await part.call(i))
        calls = (partial(part.call, i) for i in range(bench.task.count))
        await measured.measure({"operation": part.name, "type": part.type, "objects": part.objects}, calls, check)
    return measured.figures()


async def make_target(caller: Caller, places: FileHandles, i: int) -> None:
    """Create the file that the i-th RENAME overwrites, so that the RENAME updates four objects."""
    reply = await caller.service.create(
        caller.credentials, places.other, b"t%d" % i, createmode3.GUARDED, sattr3(mode=0o644)
    )
    require_ok(reply.status, "CREATE")
    places.targets[i] = reply.obj


def _check(part: Procedure, result: Result) -> None:
    require_ok(result.status, part.name.upper())
