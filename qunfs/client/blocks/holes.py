"""Find the holes of a sparse file.  A block touched by a delta block or an uncommitted write counts as data."""

from collections.abc import Iterable

from qunfs.client.blocks import tree
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.net.blocks.names import HOLE


async def first_data(store: EncryptedStore, root: bytes, written: Iterable[int], blocks: range) -> range:
    """Return the first run of data blocks within ``blocks``, or an empty range at its end if there is none.

    ``written`` has the indices of the blocks that were changed since ``root``.  May raise OSError.
    """
    touched = set(written)
    below, stack = await tree.unstacked(store, root)
    touched.update(stack.patches)
    depth, top = tree.split(below)
    start = min((index for index in touched if index in blocks), default=blocks.stop)
    start = stop = await _first(store, depth, top, blocks.start, start, set(), is_hole=False)
    while True:
        stop = await _first(store, depth, top, stop, blocks.stop, set(), is_hole=True)
        if stop == blocks.stop or stop not in touched:
            return range(start, stop)
        stop += 1


async def _first(
    store: EncryptedStore,
    depth: int,
    top: bytes,
    start: int,
    stop: int,
    passed: set[tuple[int, bytes]],
    *,
    is_hole: bool,
) -> int:
    """Return the index of the first hole, or first data block, in a range of a tree.  Return ``stop`` if none.

    ``passed`` memoises the nodes that have no match, because a few nodes with repeated children can describe billions
    of blocks.
    """
    width = tree.FAN_OUT**depth
    if top == HOLE or start >= min(stop, width):
        return start if is_hole else stop
    if depth == 0 and not is_hole:
        return start
    if depth and (depth, top) not in passed:
        node = tree.children(await store.get(top), depth)
        each = width // tree.FAN_OUT
        for origin in range(start - start % each, min(stop, width), each):
            end = min(stop - origin, each)
            child = node[origin // each]
            found = await _first(store, depth - 1, child, max(start - origin, 0), end, passed, is_hole=is_hole)
            if found < end:
                return origin + found
        if start == 0 and stop >= width:
            passed.add((depth, top))
    return min(stop, width) if is_hole else stop
