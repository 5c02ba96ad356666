"""What a mount or an NFS server needs for replicated contents."""

import contextlib
import math
import os
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from qunfs.blocks import buffers
from qunfs.blocks.cache import DISK_BYTES, BlockCache
from qunfs.blocks.sealing import Seal
from qunfs.blocks.vault import Servers, Vault
from qunfs.cluster.times import DEFAULT_TIMES
from qunfs.driver.holder import HoldingClient
from qunfs.vfs.outbox import Outbox
from qunfs.vfs.space import Gauge
from qunfs.vfs.unsaved import Unsaved

Room = Callable[[], tuple[int, int] | None]
"""The total and the free bytes for contents, if known."""


@dataclass(frozen=True, slots=True)
class BlockAccess:
    """The way to a cluster's blocks."""

    servers: Servers
    seal: Seal
    room: Room
    cache_bytes: int = DISK_BYTES
    may_write: Callable[[], bool] = lambda: True
    """By the client's present rights."""
    grace_s: Callable[[], float] = lambda: DEFAULT_TIMES.gc_grace_s
    """For how long blocks that no file names are sure to be kept."""
    gauge: Gauge | None = None
    for_shortening: Servers | None = None


@dataclass(frozen=True, slots=True)
class Replication:
    """The same with an open cache, and a place for work in the background."""

    vault: Vault
    room: Room
    nursery: trio.Nursery
    may_write: Callable[[], bool] = lambda: True
    grace_s: Callable[[], float] = lambda: DEFAULT_TIMES.gc_grace_s
    gauge: Gauge | None = None
    unsaved: Unsaved | None = None

    def statvfs(self, local: os.statvfs_result) -> os.statvfs_result:
        """The figures of the local disk, with the block servers' bytes in place of its own."""
        room = self.room()
        if room is None:
            return local
        total, free = (size // local.f_frsize for size in room)
        return os.statvfs_result((local.f_bsize, local.f_frsize, total, free, free, *local[5:]))


def outbox_of(client: HoldingClient | None, access: BlockAccess | None) -> Outbox | None:
    """None where contents are local, or nothing is ever queued."""
    if client is None or access is None:
        return None
    space = (lambda: math.inf) if access.gauge is None else access.gauge.space
    return Outbox(client, Vault(access.servers, access.seal), space, access.grace_s)  # it outlasts the mount's cache


@contextlib.asynccontextmanager
async def replicating(
    access: BlockAccess | None, folder: Path, *, for_mount: bool = False
) -> AsyncIterator[Replication | None]:
    """With the cache in a contents folder; None where contents are local.

    Only a mount lists its unsaved files: NFS clients send their writes again.
    """
    if access is None:
        yield None
        return
    buffers.keep_freed()
    with (
        contextlib.closing(BlockCache(folder, access.cache_bytes)) as cache,
        contextlib.closing(Unsaved(folder)) if for_mount else contextlib.nullcontext() as unsaved,
    ):
        async with trio.open_nursery() as nursery:
            vault = Vault(access.servers, access.seal, cache, access.for_shortening)
            yield Replication(vault, access.room, nursery, access.may_write, access.grace_s, access.gauge, unsaved)
            nursery.cancel_scope.cancel()
