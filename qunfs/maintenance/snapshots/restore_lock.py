"""Let only one restore run in a cluster, because each takes every draft that it finds for that of an interrupted run.

A restore holds a file lock on the root directory (docs/internals/locks.md).  If it is killed or stalls, the next one
revokes that lock.  Its updates are fenced, so it cannot go on afterwards.
"""

import os
import socket
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import trio

from qunfs.client.driver.client import QuClient
from qunfs.client.locks.errors import LockLost, LocksUnavailable
from qunfs.client.locks.fence import Fence
from qunfs.client.locks.locker import NO_PLACE, Locker
from qunfs.client.locks.ranges import END, Lock
from qunfs.client.vfs.lock_coherence import TrioRuntime, running_locker
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError

_QUIET_S: Final = 2.0
"""Time after which a restore says why it waits."""
_WAITING: Final = "waiting for another restore, or 20 s for a killed one; to stop it: qunfs locks DIR / --break"


class _RestoreLocks:
    """The lock manager of a restore.  It is also its ``FileCache``, which is empty, since no file is opened."""

    def __init__(self, core: QuClient, nursery: trio.Nursery) -> None:
        label = f"{socket.gethostname()}:{os.getpid()} restore"
        self.locker: Final = Locker(core, TrioRuntime(nursery), self, core.index, NO_PLACE, os.urandom, label)

    async def refresh(self, _obj: int, _users: Collection[int] = (), /) -> None:
        """Do nothing."""

    settle = discard = refresh


@asynccontextmanager
async def restore_lock(core: QuClient, say: Callable[[str], None]) -> AsyncIterator[Fence]:
    """Wait until no other restore runs, and yield the client through which this one must send its updates."""
    async with running_locker(partial(_RestoreLocks, core)) as locks:
        request = locks.locker.request(Lock(ROOT, "restore", 0, END, True, pid=os.getpid()), SUPERUSER, wait=True)
        if not await request.wait(_QUIET_S):
            say(_WAITING)
        try:
            await request.outcome()
            yield Fence(core, locks.locker)
        except* LocksUnavailable as error:
            raise LocalError("cannot lock /, as during a load or on full disks; see: qunfs status DIR") from error
        except* LockLost as error:
            raise LocalError("this restore has lost its lock, perhaps to another one; run it again") from error
