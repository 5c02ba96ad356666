"""Protect the blocks of a file version that no file refers to from garbage collection.

Storing a block again removes the mark with which the garbage collector has scheduled it for deletion.
"""

from typing import Final

from qunfs.client.blocks import tree
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.net.blocks.names import HOLE

_BATCH_SIZE: Final = 16


async def renew(store: EncryptedStore, root: bytes) -> None:
    """Fetch and store again all blocks reachable from ``root``, bypassing the cache.  Raise OSError on failure."""
    found = {tree.split(root)}
    waiting = [node for node in found if node[1] != HOLE]
    while waiting:
        batch = [waiting.pop() for _ in waiting[-_BATCH_SIZE:]]
        names = [name for _, name in batch]
        blocks = [bytes(sealed) for sealed in await store.servers.get(names)]
        await store.servers.put(dict(zip(names, blocks, strict=True)))
        for (depth, _), sealed in zip(batch, blocks, strict=True):
            below = set(tree.named_by(store.seal.open(sealed), depth)) - found if depth else set()
            found |= below
            waiting += [node for node in below if node[1] != HOLE]
