"""What the jobs share that call MetadataService directly, without the kernel or FUSE."""

import os
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from qunfs.bench.rows import Cell, Kind
from qunfs.client.driver.client import QuClient, open_client
from qunfs.cluster import load
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfs_fh3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials


def suits_without_mount(cell: Cell) -> bool:
    """Return whether a cell is a cluster of qunfs with no trait that only its mounts would have."""
    return cell.kind is Kind.QUNFS and not cell.also and not cell.delay_line


def require_ok(status: nfsstat3, what: str) -> None:
    """Raise LocalError unless the NFS procedure ``what`` has returned NFS3_OK."""
    if status is not nfsstat3.NFS3_OK:
        raise LocalError(f"{what} failed with {status.name}")


class Caller:
    """The service on a cluster of ``n`` servers, and this user's credentials.  Its methods raise LocalError."""

    def __init__(self, core: QuClient, n: int) -> None:
        self.core = core
        self.n = n
        self.service = MetadataService(core, n, secrets.randbits)
        self.credentials = Credentials(os.getuid(), os.getgid())

    async def mkdir(self, parent: nfs_fh3, name: str) -> nfs_fh3:
        """Create a directory."""
        reply = await self.service.mkdir(self.credentials, parent, name.encode(), sattr3(mode=0o755))
        require_ok(reply.status, "MKDIR")
        return reply.obj

    async def create(self, parent: nfs_fh3, name: str) -> nfs_fh3:
        """Create an empty file."""
        attributes = sattr3(mode=0o644)
        reply = await self.service.create(self.credentials, parent, name.encode(), createmode3.GUARDED, attributes)
        require_ok(reply.status, "CREATE")
        return reply.obj


@asynccontextmanager
async def open_caller(directory: Path, client: str) -> AsyncIterator[Caller]:
    """Connect to a cluster as one of its clients."""
    cluster = load(directory)
    async with open_client(cluster, client, REGISTRY) as core:
        yield Caller(core, cluster.n)
