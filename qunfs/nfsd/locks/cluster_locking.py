"""Run an NFS server's locker, its agent for cluster-wide locks, and connect it to the server's file data."""

import contextlib
import os
import socket
from collections.abc import Callable, Collection
from hashlib import blake2b
from typing import Final

import trio

from qunfs.client.locks.fence import Fence
from qunfs.client.locks.locker import Locker
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.lock_coherence import TrioRuntime, running_locker
from qunfs.nfs.service import MetadataService
from qunfs.nfsd.file_data import FileData
from qunfs.objects.lock_names import PLACE_BYTES

MakeData = Callable[[MetadataService, ContentStore], FileData]


class ServerLocks:
    """An NFS server's agent for cluster-wide locks (``Locker``), with the service and file data that it fences.

    It implements the locker's ``FileCache`` interface.  Between calls the server keeps only unstable writes, and NFS
    clients manage their own caches.
    """

    def __init__(
        self, service: MetadataService, client: int, store: ContentStore, make_data: MakeData, nursery: trio.Nursery
    ) -> None:
        """Create the agent for cluster-wide locks, identified by its contents folder.

        The next server that uses the same folder, even on another machine, copies its claims in the grace period.  A
        server on a clone of the disk finds them too, and learns from a recall that their holder is alive.
        """
        place = blake2b(store.identity + b"%d" % store.folder.stat().st_ino, digest_size=PLACE_BYTES).digest()
        label = f"{socket.gethostname()}:{os.getpid()} nfs"
        runtime = TrioRuntime(nursery)
        self.locker: Final = Locker(service.core, runtime, self, client, place, os.urandom, label)
        self.service: Final = service.through(Fence(service.core, self.locker))
        self.data: Final = make_data(self.service, store)

    async def refresh(self, obj: int) -> None:
        """Do nothing, because every NFS call queries the replicas anyway."""

    async def settle(self, obj: int, _users: Collection[int], /) -> None:
        """Commit the file's unstable writes.  Clients do that before they unlock, but not before they reboot."""
        await self.data.settle(obj)

    async def discard(self, _obj: int, _users: Collection[int], /) -> None:
        """Drop all unstable writes to replicated contents, since their writers are unknown.

        Clients that are not fenced resend theirs.
        """
        await self.data.discard()


def server_locks(
    service: MetadataService, client: int, store: ContentStore, make_data: MakeData
) -> contextlib.AbstractAsyncContextManager[ServerLocks]:
    """Return a context manager that runs the server's agent for cluster-wide locks.

    The clients' locks stay reserved at the replicas on exit, so that clients can reclaim them after a restart.
    """
    return running_locker(lambda tasks: ServerLocks(service, client, store, make_data, tasks), keep=True)
