"""Connects the process of a mount or an NFS server to the block servers, if the cluster has any."""

import contextlib
from collections.abc import AsyncIterator

from qunfs.blocks.cache import DISK_BYTES
from qunfs.blocks.client import BlockClient
from qunfs.blocks.sealing import Seal
from qunfs.cluster import Cluster
from qunfs.vfs.replication import BlockAccess


@contextlib.asynccontextmanager
async def block_access(
    cluster: Cluster, client: str, cache_bytes: int = DISK_BYTES
) -> AsyncIterator[tuple[BlockClient | None, BlockAccess | None]]:
    """Usable until the end of the block, even if that is cancelled.  Raises LocalError."""
    if not cluster.replicates_contents:
        yield None, None
        return
    seal, blocks = Seal(cluster.contents_key(client)), BlockClient(cluster, client)

    def may_write() -> bool:
        return blocks.cluster.client(client).rights == "rw"

    async with blocks.running(outlasts_cancellation=True):
        yield (
            blocks,
            BlockAccess(blocks, seal, blocks.room, cache_bytes, may_write, lambda: blocks.cluster.times.gc_grace_s),
        )
