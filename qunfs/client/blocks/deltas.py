"""Delta blocks, which store a small write at about its own size instead of rewriting a whole block.

A *piece* is a block that holds only written ranges.  A *stack* of pieces overlays a whole tree or one of its blocks.  A
stack is identified by the name of its top piece, which names all the other pieces and the data below them.  So a stack
is fetched in two round trips, and the garbage collector reads only the top piece.

A small commit adds one piece to a stack over the whole tree.  A commit that does not fit into the stack, or that
shortens the file, *merges* the stack into the tree.  In a merge, a block that changes little gets a stack of its own,
so that scattered writes do not cost a block each.  Only writers merge, so a heavily overwritten file takes somewhat
more space than a copy of it.

A merge may be unable to read what it needs for some block.  The earlier writes to that block then stay in the stack
over the tree.  So a lost block fails only the commits that change it, and a small write over it may succeed.

A piece starts with the name of the data below, a one-byte count of the earlier pieces, and their names, oldest first.
Its written ranges (*runs*) follow, each as offset, length and bytes.  The last byte is 1, because trailing zeros are
stripped from blocks.
"""

from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Final, NamedTuple

from qunfs.client.blocks.encryption import Damaged
from qunfs.client.blocks.patch import Patch, Run, layered, patches_of, runs_of
from qunfs.net.blocks.names import BLOCK_BYTES, NAME_BYTES

PIECES_MAX: Final = 16
"""Maximum number of delta blocks in one stack.  More would make merging them into the file rarer, but reads slower."""
STACK_BYTES_MAX: Final = BLOCK_BYTES
BLOCKS_MAX: Final = 64
"""Maximum number of file blocks that one stack of deltas may change, because a merge may hold them all in memory."""
RUNS_MAX: Final = 64
"""Maximum number of written ranges in one delta block."""
_PAGE_BYTES: Final = 4096
_OVERHEAD_BYTES: Final = 80
"""Bytes that encryption and the block server's record header add to a block, which is stored in whole pages."""
_RUN: Final = Struct(">QI")
"""The header of a written range: its offset and its length."""
_END: Final = b"\1"


class DeltaBlock(NamedTuple):
    """A parsed delta block: the names of the underlying data and the earlier delta blocks, and the written ranges."""

    below: bytes
    earlier: Sequence[bytes]
    runs: Sequence[Run]

    def encode(self) -> bytes:
        runs = [part for offset, data in self.runs for part in (_RUN.pack(offset, len(data)), data)]
        return b"".join([self.below, bytes([len(self.earlier)]), *self.earlier, *runs, _END])


class DeltaStack(NamedTuple):
    """A parsed stack of delta blocks over the data ``below``, oldest first.  ``patches`` is their combined effect."""

    below: bytes
    names: Sequence[bytes] = ()
    sizes: Sequence[int] = ()
    """The size of each delta block's plaintext."""
    top: Sequence[Run] = ()
    """The written ranges of the newest delta block."""
    patches: Mapping[int, Patch] = {}


def parse(plain: bytes) -> DeltaBlock:
    """Decode a delta block.  Raise Damaged if it is malformed."""
    end = len(plain) - len(_END)
    if end <= NAME_BYTES or not plain.endswith(_END) or plain[NAME_BYTES] >= PIECES_MAX:
        raise Damaged("a delta block is malformed")
    at = NAME_BYTES + 1 + plain[NAME_BYTES] * NAME_BYTES
    earlier = [plain[start : start + NAME_BYTES] for start in range(NAME_BYTES + 1, at, NAME_BYTES)]
    runs: list[Run] = []
    while at + _RUN.size <= end and len(runs) < RUNS_MAX:
        offset, length = _RUN.unpack_from(plain, at)
        at += _RUN.size + length
        runs.append((offset, plain[at - length : at]))
    if at != end:
        raise Damaged("a delta block is malformed")
    return DeltaBlock(plain[:NAME_BYTES], earlier, runs)


def stack_of(names: Sequence[bytes], plains: Sequence[bytes]) -> DeltaStack:
    """Build a stack from the names and plaintexts of all its delta blocks.  Raise Damaged if it is invalid."""
    sizes = [len(plain) for plain in plains]
    if sum(sizes) > STACK_BYTES_MAX:
        raise Damaged("a stack of delta blocks is too large")
    pieces = [parse(plain) for plain in plains]
    patches = patches_of(run for piece in pieces for run in piece.runs)
    if len(patches) > BLOCKS_MAX:
        raise Damaged("a stack of delta blocks changes too many blocks")
    return DeltaStack(pieces[-1].below, names, sizes, pieces[-1].runs, patches)


def is_small(patches: Mapping[int, Patch], size: int) -> bool:
    """Return whether storing ``patches`` as a delta block is much cheaper than rewriting all ``size`` bytes."""
    return _pages(size) > 1 and 2 * sum(patch.written for patch in patches.values()) <= min(size, BLOCK_BYTES)


def next_top(stack: DeltaStack, patches: Mapping[int, Patch], size: int) -> bytes | None:
    """Encode the delta block that adds ``patches`` to a stack over ``size`` bytes of data.

    Return None if the stack is full and must be merged into that data.  The new delta block absorbs and replaces the
    stack's newest one if that needs no additional disk page.
    """
    piece = DeltaBlock(stack.below, stack.names, runs_of(patches))
    sizes = stack.sizes
    plain = piece.encode()
    if stack.names:
        both = DeltaBlock(stack.below, stack.names[:-1], runs_of(layered(patches_of(stack.top), patches)))
        if len(both.runs) <= RUNS_MAX:
            joined = both.encode()
            if _pages(len(joined)) <= _pages(len(plain)):
                piece = both
                sizes = sizes[:-1]
                plain = joined
    fits = (
        len(piece.earlier) < PIECES_MAX
        and len(piece.runs) <= RUNS_MAX
        and sum(sizes) + len(plain) <= min(size, STACK_BYTES_MAX)
        and len(stack.patches.keys() | patches.keys()) <= BLOCKS_MAX
    )
    return plain if fits else None


def _pages(size: int) -> int:
    return -(-(size + _OVERHEAD_BYTES) // _PAGE_BYTES)
