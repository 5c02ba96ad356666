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
    start = stop = await _first(vault, depth, top, blocks.start, start, set(), is_hole=False)
    while True:
        stop = await _first(vault, depth, top, stop, blocks.stop, set(), is_hole=True)
        if stop == blocks.stop or stop not in touched:
            return range(start, stop)
        stop += 1


async def _first(
    vault: Vault, depth: int, top: bytes, start: int, stop: int, passed: set[tuple[int, bytes]], *, is_hole: bool
) -> int:
    """The first hole, or the first block that is none, in a range of a tree; ``stop`` if there is no such.

    ``passed``: nodes that have no such.  A few nodes that name each other can make billions of blocks.
    """
    width = tree.FAN_OUT**depth
    if top == HOLE or start >= min(stop, width):
        return start if is_hole else stop
    if depth == 0 and not is_hole:
        return start
    if depth and (depth, top) not in passed:
        node, each = tree.children(await vault.get(top), depth), width // tree.FAN_OUT
        for origin in range(start - start % each, min(stop, width), each):
            end = min(stop - origin, each)
            child = node[origin // each]
            found = await _first(vault, depth - 1, child, max(start - origin, 0), end, passed, is_hole=is_hole)
            if found < end:
                return origin + found
        if start == 0 and stop >= width:
            passed.add((depth, top))
    return min(stop, width) if is_hole else stop
