"""Client processes that call the protocol client or MetadataService directly, without the kernel or FUSE."""

import os
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Concatenate, Final, Protocol

from qunfs.bench.cells.target import Target
from qunfs.bench.measure.client_loop import Load, Operation
from qunfs.bench.measure.clients import Clients, client_processes
from qunfs.client.driver.client import QuClient, open_client
from qunfs.cluster import load
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfs_fh3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials

_STORE: Final = bytes(range(16))
"""Dummy id of the local contents folder that supposedly holds the files' data."""

type Loops = Mapping[str, Sequence[Operation]]
type Prepare = Callable[[Caller], Awaitable[Loops]]
"""A module's function, or a ``functools.partial`` of one, that makes what some loops need and returns them."""


class _Reply(Protocol):
    @property
    def status(self) -> nfsstat3: ...


class Caller(Load):
    """The service on a cluster of ``n`` servers, called as this user.  Its methods raise LocalError."""

    def __init__(self, core: QuClient, n: int) -> None:
        super().__init__(clients=[core])
        self.core = core
        self.n = n
        self.service = MetadataService(core, n, secrets.randbits)
        self._credentials = Credentials(os.getuid(), os.getgid())

    async def call[**P, R: _Reply](
        self, procedure: Callable[Concatenate[Credentials, P], Awaitable[R]], *arguments: P.args, **named: P.kwargs
    ) -> R:
        """Call a procedure of the service, and return its reply if that has the status NFS3_OK."""
        reply = await procedure(self._credentials, *arguments, **named)
        if reply.status is not nfsstat3.NFS3_OK:
            raise LocalError(f"{procedure.__name__.upper()} failed with {reply.status.name}")
        return reply

    async def mkdir(self, parent: nfs_fh3, name: str) -> nfs_fh3:
        """Create a directory."""
        return (await self.call(self.service.mkdir, parent, name.encode(), sattr3(mode=0o755))).obj

    async def create(self, parent: nfs_fh3, name: str) -> nfs_fh3:
        """Create an empty file."""
        reply = await self.call(self.service.create, parent, name.encode(), createmode3.GUARDED, sattr3(mode=0o644))
        return reply.obj

    async def wrote(self, file: nfs_fh3, size: int) -> None:
        """Send the SETATTR that a mount sends when a written file is closed."""
        now = time.time_ns()
        await self.call(self.service.setattr, file, sattr3(size=size, mtime=now, wrote=True, store=_STORE, when=now))


def callers(target: Target, *each: Prepare) -> AbstractContextManager[Clients]:
    """Run a client process for each function.  They have the clients' names that follow the monitor's."""
    directory, names = target.system.cluster.directory, target.system.clients
    openers = [partial(_opened, directory, names[rank], prepare) for rank, prepare in enumerate(each, 1)]
    return client_processes(openers, target.scratch)


@asynccontextmanager
async def _opened(directory: Path, name: str, prepare: Prepare) -> AsyncIterator[Load]:
    cluster = load(directory)
    async with open_client(cluster, name, REGISTRY) as core:
        caller = Caller(core, cluster.n)
        caller.loops = await prepare(caller)
        yield caller
