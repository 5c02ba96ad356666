"""Connect a mount or an NFS server to the block servers, if the cluster has any."""

import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import NamedTuple

from qunfs.client.blocks.cache import DISK_BYTES
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.vfs.replication import BlockAccess
from qunfs.cluster import Cluster
from qunfs.net.blocks.messages import Overcommit


class _OverQuotaBlockClient(NamedTuple):
    """A block client whose puts may exceed a quota or use reserved disk space, as far as ``allowance`` permits."""

    client: BlockClient
    allowance: Overcommit
    priority: bool = False

    async def put(self, blocks: Mapping[bytes, bytes], /) -> None:
        await self.client.put(blocks, self.allowance, priority=self.priority)

    async def get(self, names: Sequence[bytes], /) -> list[memoryview]:
        return await self.client.get(names)


@contextlib.asynccontextmanager
async def block_access(
    cluster: Cluster, client: str, cache_bytes: int = DISK_BYTES
) -> AsyncIterator[tuple[BlockClient | None, BlockAccess | None]]:
    """Yield a running block client and its wrapper for the file layer, or (None, None) if data is not replicated.

    Both stay usable until the ``with`` block exits, even if it is cancelled.  Raises LocalError.
    """
    if not cluster.replicates_contents:
        yield None, None
        return
    seal = ContentsCipher(cluster.contents_key(client))
    blocks = BlockClient(cluster, client)
    blocks.follows = True

    def may_write() -> bool:
        return blocks.cluster.client(client).rights == "rw"

    def grace_s() -> float:
        return blocks.cluster.times.full_grace_s

    servers = _OverQuotaBlockClient(blocks, Overcommit.ACCEPTED)
    for_shortening = _OverQuotaBlockClient(blocks, Overcommit.SHORTENING)
    for_queue = _OverQuotaBlockClient(blocks, Overcommit.ACCEPTED, priority=True)
    access = BlockAccess(
        servers, seal, blocks.free_space, cache_bytes, may_write, grace_s, blocks, for_shortening, for_queue
    )
    async with blocks.running(outlasts_cancellation=True):
        yield blocks, access
