"""Files as hash trees, so that the cost of a change hardly depends on the size of the file.

A *node* is a block that lists the names of up to 256 other blocks.  A *root* is one byte with the number of node
levels, followed by the name of the top block.  The root of a file of only zeros is empty.  Anything missing from a tree
reads as zeros, and a tree holds only zeros beyond the end of its file.

Stacks of pieces (delta blocks, see deltas.py) occur in two places.  A root with STACKED in its first byte names a stack
over the whole tree.  And a lowest-level node may have a 256-bit bitmap after its names, which marks the names that are
stacks over one block.  A *leaf* is such a node's entry for a block: either a name, or STACKED and a name, which is the
root of a one-block file.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from qunfs.client.blocks import deltas
from qunfs.client.blocks.encrypted_store import BlockBatch, EncryptedStore
from qunfs.client.blocks.encryption import Damaged
from qunfs.net.blocks.names import BLOCK_BYTES, HOLE, NAME_BYTES

FORMAT: Final = "qunfs trees 2"
STACKED: Final = 0x80
"""The bit of a root's or leaf's first byte which says that the name after it is that of a delta block."""
_BITS: Final = 8
"""Number of bits of a block's index that each level of the tree resolves."""
FAN_OUT: Final = 1 << _BITS
_NAMES_BYTES: Final = FAN_OUT * NAME_BYTES
_MARKS_BYTES: Final = FAN_OUT // 8
"""Size of the bitmap with which a lowest-level node marks the children that are stacks."""


def split(root: bytes) -> tuple[int, bytes]:
    """Split a root or leaf into its tree depth and its top block's name.  STACKED in the depth marks a delta block."""
    return (root[0], root[1:]) if len(root) > NAME_BYTES else (0, root or HOLE)


def _join(depth: int, top: bytes) -> bytes:
    if top == HOLE:
        return b""
    return top if is_stacked(top) else bytes([depth]) + top


def is_stacked(root: bytes) -> bool:
    """Return whether a root or leaf names a stack of delta blocks, instead of a tree node or data block."""
    return len(root) > NAME_BYTES and root[0] >= STACKED


def stacked(root: bytes, top: bytes) -> bytes:
    """Return ``root``, which may be a leaf, with the delta block named ``top`` as the newest one over its data."""
    return bytes([split(root)[0] | STACKED]) + top


async def unstacked(store: EncryptedStore, root: bytes) -> tuple[bytes, deltas.DeltaStack]:
    """Split a root or leaf into the root of the data under its delta blocks, and their stack, which may be empty."""
    depth, name = split(root)
    if depth < STACKED:
        return _join(depth, name), deltas.DeltaStack(name)
    stack = await store.stack(name)
    return _join(depth - STACKED, stack.below), stack


def children(node: bytes, depth: int = 1) -> list[bytes]:
    """Return the 256 names or leaves in a node.  Raise Damaged if the node is malformed."""
    return [_child(node, place, depth) for place in range(FAN_OUT)]


def _child(node: bytes, place: int, depth: int) -> bytes:
    name = node[place * NAME_BYTES : (place + 1) * NAME_BYTES].ljust(NAME_BYTES, b"\0")
    if len(node) <= _NAMES_BYTES:
        return name
    if depth > 1 or len(node) > _NAMES_BYTES + _MARKS_BYTES:
        raise Damaged("a list of blocks is too long")
    marks = int.from_bytes(node[_NAMES_BYTES:], "little")
    return stacked(b"", name) if marks >> place & 1 else name


def _node(below: list[bytes]) -> bytes:
    marks = sum(1 << place for place, child in enumerate(below) if len(child) > NAME_BYTES)
    if not marks:
        return b"".join(below)
    names = b"".join(child[-NAME_BYTES:] for child in below)
    return names.ljust(_NAMES_BYTES, b"\0") + marks.to_bytes(_MARKS_BYTES, "little")


def named_by(plain: bytes, depth: int) -> list[tuple[int, bytes]]:
    """Return the depth and name of each block that a tree node or a stack's newest delta block refers to.

    May raise Damaged.
    """
    if depth >= STACKED:
        top = deltas.parse(plain)
        return [(depth - STACKED, top.below), *[(0, name) for name in top.earlier]]
    return [split(child) if depth == 1 else (depth - 1, child) for child in children(plain, depth)]


def downwards(deepest: int) -> list[int]:
    """Return the depth values of tree nodes and delta stacks, ordered so that a block precedes all it can refer to."""
    return [one for depth in range(deepest, -1, -1) for one in (depth | STACKED, depth) if one]


async def read(store: EncryptedStore, root: bytes, index: int, start: int, end: int) -> bytes:
    """Return a byte range of block ``index`` under a root or leaf, possibly without trailing zeros.

    Raises OSError if a block cannot be read.
    """
    if not is_stacked(root):
        leaf = await name_at(store, root, index)
        if is_stacked(leaf):
            return await read(store, leaf, 0, start, end)
        return await store.part(leaf, start, end)
    below, stack = await unstacked(store, root)
    patch = stack.patches.get(index)
    if patch is None:
        return await read(store, below, index, start, end)
    old = b"" if patch.covers(start, end) else await read(store, below, index, start, end)
    return patch.over(old, start, end, start)


async def name_at(blocks: EncryptedStore | BlockBatch, root: bytes, index: int) -> bytes:
    """Return the tree's entry for block ``index``.  The root must not name a delta block, here or further below."""
    depth, name = split(root)
    if index >> _BITS * depth:
        return HOLE
    for level in reversed(range(depth)):
        name = _child(await blocks.get(name), (index >> _BITS * level) % FAN_OUT, level + 1)
    return name


async def replaced(batch: BlockBatch, root: bytes, names: Mapping[int, bytes]) -> bytes:
    """Return the root of a copy of the tree in which the blocks at the indices in ``names`` are replaced."""
    if not names:
        return root
    depth, top = split(root)
    # Add levels until the tree reaches the highest index.  Each new top node has the old one as its only child.
    while max(names) >> _BITS * depth:
        depth = depth + 1
        top = batch.add(top)
    return _join(depth, await _replaced(batch, depth, top, names))


async def _replaced(batch: BlockBatch, depth: int, top: bytes, names: Mapping[int, bytes]) -> bytes:
    if depth == 0:
        return names[0]
    below: defaultdict[int, dict[int, bytes]] = defaultdict(dict)
    for index, name in names.items():
        place, rest = divmod(index, 1 << _BITS * (depth - 1))
        below[place][rest] = name
    node = children(await batch.get(top), depth)
    for place, part in below.items():
        node[place] = await _replaced(batch, depth - 1, node[place], part)
    return batch.add(_node(node))


async def truncated(batch: BlockBatch, root: bytes, size: int) -> bytes:
    """Return the root of a copy of the tree that is truncated to ``size`` bytes."""
    depth, top = split(root)
    return _join(depth, await _truncated(batch, depth, top, size))


async def _truncated(batch: BlockBatch, depth: int, top: bytes, size: int) -> bytes:
    if size == 0:
        return HOLE
    if top == HOLE or size >= BLOCK_BYTES << _BITS * depth:
        return top
    if is_stacked(top):
        return batch.add(await read(batch.encrypted_store, top, 0, 0, size))
    block = await batch.get(top)
    if depth == 0:
        return batch.add(block[:size])
    place, rest = divmod(size, BLOCK_BYTES << _BITS * (depth - 1))
    node = children(block, depth)
    return batch.add(_node([*node[:place], await _truncated(batch, depth - 1, node[place], rest)]))
