"""This module gives an NFS server its locker, and connects that to the server's files."""

import contextlib
import os
import socket
from collections.abc import Callable, Collection
from hashlib import blake2b
from typing import Final

import trio

from qunfs.locks.fence import Fence
from qunfs.locks.locker import PLACE_BYTES, RUN_BYTES, Locker
from qunfs.nfs.service import MetadataService
from qunfs.nfsd.file_data import FileData
from qunfs.vfs.folder import ContentStore
from qunfs.vfs.locking import TrioRuntime, running_locker

MakeData = Callable[[MetadataService, ContentStore], FileData]


class ServerLocks:
    """This implements Cached.

    The server keeps only unstable writes between calls, and clients see to their own caches.
    """

    def __init__(
        self, service: MetadataService, client: int, store: ContentStore, make_data: MakeData, nursery: trio.Nursery
    ) -> None:
        """Whoever has this very folder is the next run of this locker, even on another machine.

        A copy of the folder does not count.
        """
        place = blake2b(store.identity + b"%d" % store.folder.stat().st_ino, digest_size=PLACE_BYTES).digest()
        label = f"{socket.gethostname()}:{os.getpid()} nfs"
        run, runtime = os.urandom(RUN_BYTES), TrioRuntime(nursery)
        self.locker: Final = Locker(service.core, runtime, self, client, place, run, label)
        self.service: Final = service.through(Fence(service.core, self.locker))
        self.data: Final = make_data(self.service, store)

    async def refresh(self, obj: int) -> None:
        """Do nothing, because every NFS call asks the replicas anyway."""

    async def settle(self, obj: int, _users: Collection[int], /) -> None:
        """Commit the file.  Clients do that before they unlock, but not before they reboot."""
        await self.data.settle(obj)

    async def discard(self, _obj: int, _users: Collection[int], /) -> None:
        """Drop all unstable writes, since their writers are unknown.  Clients that are not fenced send theirs again."""
        await self.data.discard()


def server_locks(
    service: MetadataService, client: int, store: ContentStore, make_data: MakeData
) -> contextlib.AbstractAsyncContextManager[ServerLocks]:
    """Run a locker within the block.

    What clients hold stays claimed afterwards, so that they can reclaim it from the next run.
    """
    return running_locker(lambda tasks: ServerLocks(service, client, store, make_data, tasks), keep=True)
