"""Count how many data blocks a file gains between two root hashes.  The replicas keep the total, for st_blocks.

As in holes.py, a block that is overlaid by a delta block (a *piece*, see deltas.py) counts as data.  Only tree nodes
that differ are read.
"""

from collections.abc import Collection, Iterable
from typing import Final

from qunfs.client.blocks import tree
from qunfs.client.blocks.encrypted_store import BlockBatch
from qunfs.net.blocks.names import HOLE

ALL: Final = 1 << 40
"""The block count to report when counting fails.  It exceeds any file, which then shows no holes: a safe error."""
_NODES_MAX: Final = 1024
"""Maximum number of nodes to compare, enough to truncate 64 GiB of data.

A limit is needed because a few nodes with repeated children can describe billions of blocks.
"""

_Subtree = tuple[int, bytes]
"""The depth of a subtree and the name of its top block."""


class _TooManyNodes(Exception):
    """The comparison needs more than ``_NODES_MAX`` nodes."""


async def filled_by_piece(batch: BlockBatch, old: bytes, touched: Collection[int]) -> int:
    """Return how many holes under the root hash ``old`` a delta block fills by writing to the blocks ``touched``."""
    if not touched:
        return 0
    try:
        below, stack = await tree.unstacked(batch.encrypted_store, old)
        return await _holes_among(batch, below, [index for index in touched if index not in stack.patches])
    except OSError:
        return ALL


async def filled_by_tree(batch: BlockBatch, old: bytes, new: bytes) -> int:
    """Return the net data blocks gained by the root hash ``new``, into whose tree ``old``'s deltas were merged."""
    try:
        below, stack = await tree.unstacked(batch.encrypted_store, old)
        depth, top = tree.split(new)
        more = await _TreeComparison(batch).more(tree.split(below), (depth & ~tree.STACKED, top))
        return more - await _holes_among(batch, below, stack.patches)
    except OSError, _TooManyNodes:
        return ALL


async def _holes_among(batch: BlockBatch, root: bytes, indices: Iterable[int]) -> int:
    return sum([await tree.name_at(batch, root, index) == HOLE for index in indices])


class _TreeComparison:
    def __init__(self, batch: BlockBatch) -> None:
        self._batch = batch
        self._nodes_left = _NODES_MAX

    async def more(self, old: _Subtree, new: _Subtree) -> int:
        """Return the number of data blocks in ``new`` minus the number in ``old``."""
        depth = max(old[0], new[0])
        if depth == 0:
            return (new[1] != HOLE) - (old[1] != HOLE)
        self._nodes_left -= 1
        if self._nodes_left < 0:
            raise _TooManyNodes
        pairs = zip(await self._children(old, depth), await self._children(new, depth), strict=True)
        differing = [(one, other) for one, other in pairs if one != other]
        if depth > 1 and len(differing) > 1:
            await self._batch.encrypted_store.prefetch(top for (level, top), _ in differing if level)
        return sum([await self.more(one, other) for one, other in differing])

    async def _children(self, subtree: _Subtree, depth: int) -> list[_Subtree]:
        """Return a subtree's children.  One shallower than ``depth`` becomes the first child, followed by holes."""
        if subtree[0] < depth:
            return [subtree, *[(depth - 1, HOLE)] * (tree.FAN_OUT - 1)]
        return [(depth - 1, child) for child in tree.children(await self._batch.get(subtree[1]), depth)]
