"""How many more blocks of data a new root has than the old one.  The replicas keep the sum, for st_blocks.

As in holes.py, a block that a piece touches is data.  Only nodes that differ are read.
"""

from collections.abc import Collection, Iterable
from typing import Final

from qunfs.blocks import tree
from qunfs.blocks.names import HOLE
from qunfs.blocks.vault import Batch

ALL: Final = 1 << 40
"""More than any file has.  Where counting fails, a file shows no holes: that misleads no program."""
_NODES_MAX: Final = 1024
"""Enough to cut off 64 GiB of data.  A few nodes that name each other can make billions of blocks."""

_Subtree = tuple[int, bytes]
"""Depth and top."""


class _TooMany(Exception):
    """Of nodes."""


async def filled_by_piece(batch: Batch, old: bytes, touched: Collection[int]) -> int:
    """The new root is the old one with a piece over these blocks."""
    if not touched:
        return 0
    try:
        below, stack = await tree.unstacked(batch.vault, old)
        return await _holes_among(batch, below, [index for index in touched if index not in stack.patches])
    except OSError:
        return ALL


async def filled_by_tree(batch: Batch, old: bytes, new: bytes) -> int:
    """The new root has taken in the stack of the old one."""
    try:
        below, stack = await tree.unstacked(batch.vault, old)
        depth, top = tree.split(new)
        more = await _Comparison(batch).more(tree.split(below), (depth & ~tree.STACKED, top))
        return more - await _holes_among(batch, below, stack.patches)
    except (OSError, _TooMany):
        return ALL


async def _holes_among(batch: Batch, root: bytes, indices: Iterable[int]) -> int:
    return sum([await tree.name_at(batch, root, index) == HOLE for index in indices])


class _Comparison:
    def __init__(self, batch: Batch) -> None:
        self._batch, self._nodes_left = batch, _NODES_MAX

    async def more(self, old: _Subtree, new: _Subtree) -> int:
        depth = max(old[0], new[0])
        if depth == 0:
            return (new[1] != HOLE) - (old[1] != HOLE)
        self._nodes_left -= 1
        if self._nodes_left < 0:
            raise _TooMany
        pairs = zip(await self._below(old, depth), await self._below(new, depth), strict=True)
        differing = [(one, other) for one, other in pairs if one != other]
        if depth > 1 and len(differing) > 1:
            await self._batch.vault.prefetch(top for (level, top), _ in differing if level)
        return sum([await self.more(one, other) for one, other in differing])

    async def _below(self, subtree: _Subtree, depth: int) -> list[_Subtree]:
        """A lower tree is the first child of a higher one."""
        if subtree[0] < depth:
            return [subtree, *[(depth - 1, HOLE)] * (tree.FAN_OUT - 1)]
        return [(depth - 1, child) for child in tree.children(await self._batch.get(subtree[1]), depth)]
