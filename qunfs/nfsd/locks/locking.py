"""An NFS server's locker, and what that needs of its files."""

import contextlib
import os
import socket
from collections.abc import Collection
from hashlib import blake2b
from typing import Final

import trio

from qunfs.locks.fence import Fence
from qunfs.locks.locker import PLACE_BYTES, RUN_BYTES, Locker
from qunfs.nfs.service import MetadataService
from qunfs.nfsd.file_data import FileData
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.locking import TrioRuntime, running_locker


class ServerLocks:
    """Implements Cached.  The server keeps nothing between calls but unstable writes; clients see to their caches."""

    data: FileData
    """To be set before the first lock.  It uses :attr:`service`, as all of the server does."""

    def __init__(self, service: MetadataService, client: int, store: ContentStore, nursery: trio.Nursery) -> None:
        """Whoever has this very folder is the next run of this locker, also on another machine; a copy is not."""
        place = blake2b(store.identity + b"%d" % store.folder.stat().st_ino, digest_size=PLACE_BYTES).digest()
        label = f"{socket.gethostname()}:{os.getpid()} nfs"
        run, runtime = os.urandom(RUN_BYTES), TrioRuntime(nursery)
        self.locker: Final = Locker(service.core, runtime, self, client, place, run, label)
        self.service: Final = service.through(Fence(service.core, self.locker))

    async def refresh(self, obj: int) -> None:
        """Every call asks the replicas."""

    async def settle(self, obj: int, _users: Collection[int], /) -> None:
        """Clients commit before they unlock, but not before they reboot."""
        await self.data.settle(obj)

    async def discard(self, _obj: int, _users: Collection[int], /) -> None:
        """Nobody knows whose the writes are.  Clients that are not fenced send theirs again."""
        await self.data.discard()


def server_locks(
    service: MetadataService, client: int, store: ContentStore
) -> contextlib.AbstractAsyncContextManager[ServerLocks]:
    """What clients hold stays claimed afterwards: they reclaim it from the next run."""
    return running_locker(lambda tasks: ServerLocks(service, client, store, tasks), keep=True)
