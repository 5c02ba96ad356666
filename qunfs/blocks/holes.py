"""Which blocks of a file are holes.  One that a piece or an uncommitted write touches counts as data."""

from collections.abc import Iterable

from qunfs.blocks import tree
from qunfs.blocks.names import HOLE
from qunfs.blocks.vault import Vault


async def first_data(vault: Vault, root: bytes, written: Iterable[int], blocks: range) -> range:
    """The first run of data among some blocks; at their end, and empty, if there is none.  Raises OSError.

    ``written``: the blocks that are changed since that root.
    """
    touched = set(written)
    below, stack = await tree.unstacked(vault, root)
    touched.update(stack.patches)
    depth, top = tree.split(below)
    start = min((index for index in touched if index in blocks), default=blocks.stop)
    start = stop = await _first(vault, depth, top, blocks.start, start, is_hole=False)
    while True:
        stop = await _first(vault, depth, top, stop, blocks.stop, is_hole=True)
        if stop == blocks.stop or stop not in touched:
            return range(start, stop)
        stop += 1


async def _first(vault: Vault, depth: int, top: bytes, start: int, stop: int, *, is_hole: bool) -> int:
    """The first hole, or the first block that is none, in a range of a tree; ``stop`` if there is no such."""
    width = tree.FAN_OUT**depth
    if top == HOLE or start >= min(stop, width):
        return start if is_hole else stop
    if depth == 0 and not is_hole:
        return start
    if depth:
        node, each = tree.children(await vault.get(top), depth), width // tree.FAN_OUT
        for origin in range(start - start % each, min(stop, width), each):
            end = min(stop - origin, each)
            found = await _first(vault, depth - 1, node[origin // each], max(start - origin, 0), end, is_hole=is_hole)
            if found < end:
                return origin + found
    return min(stop, width) if is_hole else stop
