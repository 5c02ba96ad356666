"""A file as a hash tree, so that a change costs the same whatever the size of the file.

A *node* is a block that lists the names of up to 256 others.  A *root* is one byte, the number of levels of nodes, and
the name at the top; it is empty for a file of nothing but zeros.  Whatever a tree lacks reads as zeros, and it holds
nothing else behind the end of its file.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from qunfs.blocks.names import BLOCK_BYTES, HOLE, NAME_BYTES
from qunfs.blocks.sealing import Damaged
from qunfs.blocks.vault import Batch, Vault

_BITS: Final = 8
FAN_OUT: Final = 1 << _BITS


def split(root: bytes) -> tuple[int, bytes]:
    """The depth of a tree and the name at its top."""
    return (root[0], root[1:]) if root else (0, HOLE)


def _join(depth: int, name: bytes) -> bytes:
    return b"" if name == HOLE else bytes([depth]) + name


def children(node: bytes) -> list[bytes]:
    """The 256 names in a node.  Raises Damaged."""
    return [_child(node, place) for place in range(FAN_OUT)]


def _child(node: bytes, place: int) -> bytes:
    if len(node) > FAN_OUT * NAME_BYTES:
        raise Damaged("a list of blocks is too long")
    return node[place * NAME_BYTES : (place + 1) * NAME_BYTES].ljust(NAME_BYTES, b"\0")


async def name_at(blocks: Vault | Batch, root: bytes, index: int) -> bytes:
    """The name of a file's block."""
    depth, name = split(root)
    if index >> _BITS * depth:
        return HOLE
    for level in reversed(range(depth)):
        name = _child(await blocks.get(name), (index >> _BITS * level) % FAN_OUT)
    return name


async def replaced(batch: Batch, root: bytes, names: Mapping[int, bytes]) -> bytes:
    """The root of the tree with other blocks at some indices."""
    if not names:
        return root
    depth, top = split(root)
    while max(names) >> _BITS * depth:
        depth, top = depth + 1, batch.add(top)
    return _join(depth, await _replaced(batch, depth, top, names))


async def _replaced(batch: Batch, depth: int, top: bytes, names: Mapping[int, bytes]) -> bytes:
    if depth == 0:
        return names[0]
    below: defaultdict[int, dict[int, bytes]] = defaultdict(dict)
    for index, name in names.items():
        place, rest = divmod(index, 1 << _BITS * (depth - 1))
        below[place][rest] = name
    node = children(await batch.get(top))
    for place, part in below.items():
        node[place] = await _replaced(batch, depth - 1, node[place], part)
    return batch.add(b"".join(node))


async def truncated(batch: Batch, root: bytes, size: int) -> bytes:
    """The root of the tree without what lies behind a size."""
    depth, top = split(root)
    return _join(depth, await _truncated(batch, depth, top, size))


async def _truncated(batch: Batch, depth: int, top: bytes, size: int) -> bytes:
    if size == 0:
        return HOLE
    if top == HOLE or size >= BLOCK_BYTES << _BITS * depth:
        return top
    block = await batch.get(top)
    if depth == 0:
        return batch.add(block[:size])
    place, rest = divmod(size, BLOCK_BYTES << _BITS * (depth - 1))
    node = children(block)
    return batch.add(b"".join(node[:place]) + await _truncated(batch, depth - 1, node[place], rest))
