"""Small writes as blocks of their own, so that they cost about their size.

A *piece* is a block with written ranges.  A *stack* of pieces lies over a whole tree or over one of its blocks.  It
goes by the name of its top piece, which names all the others and what is below them.  So it is fetched in two steps,
and the collector reads the top alone.

A piece has the name of what is below, one byte that counts the earlier pieces, and their names, oldest first.  Then
come its runs, each as offset, length and bytes.  It ends with a byte 1, because blocks lose the zeros at their end.
"""

from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Final, NamedTuple

from qunfs.blocks.names import BLOCK_BYTES, NAME_BYTES
from qunfs.blocks.patch import Patch, Run, layered, patches_of, runs_of
from qunfs.blocks.sealing import Damaged

PIECES_MAX: Final = 16
"""In a stack.  With more, merging would cost less for each write, and reading more."""
STACK_BYTES_MAX: Final = BLOCK_BYTES
BLOCKS_MAX: Final = 64
"""That a stack changes: merging it may hold them all in memory."""
RUNS_MAX: Final = 64
"""In a piece."""
_PAGE_BYTES: Final = 4096
_WRAPPING_BYTES: Final = 80
"""A block server stores whole pages, of which the seal and its own header take this much."""
_RUN: Final = Struct(">QI")
_END: Final = b"\1"


class Piece(NamedTuple):
    """What a piece says."""

    below: bytes
    earlier: Sequence[bytes]
    runs: Sequence[Run]

    def encode(self) -> bytes:
        runs = [part for offset, data in self.runs for part in (_RUN.pack(offset, len(data)), data)]
        return b"".join([self.below, bytes([len(self.earlier)]), *self.earlier, *runs, _END])


class Stack(NamedTuple):
    """Pieces, oldest first, and what they amount to."""

    below: bytes
    names: Sequence[bytes] = ()
    sizes: Sequence[int] = ()
    top: Sequence[Run] = ()
    patches: Mapping[int, Patch] = {}


def parse(plain: bytes) -> Piece:
    """Raises Damaged."""
    end = len(plain) - len(_END)
    if end <= NAME_BYTES or not plain.endswith(_END) or plain[NAME_BYTES] >= PIECES_MAX:
        raise Damaged("a piece is malformed")
    at = NAME_BYTES + 1 + plain[NAME_BYTES] * NAME_BYTES
    earlier = [plain[start : start + NAME_BYTES] for start in range(NAME_BYTES + 1, at, NAME_BYTES)]
    runs: list[Run] = []
    while at + _RUN.size <= end and len(runs) < RUNS_MAX:
        offset, length = _RUN.unpack_from(plain, at)
        at += _RUN.size + length
        runs.append((offset, plain[at - length : at]))
    if at != end:
        raise Damaged("a piece is malformed")
    return Piece(plain[:NAME_BYTES], earlier, runs)


def stack_of(names: Sequence[bytes], plains: Sequence[bytes]) -> Stack:
    """Of all its pieces.  Raises Damaged."""
    sizes = [len(plain) for plain in plains]
    if sum(sizes) > STACK_BYTES_MAX:
        raise Damaged("a stack of pieces is too large")
    pieces = [parse(plain) for plain in plains]
    patches = patches_of(run for piece in pieces for run in piece.runs)
    if len(patches) > BLOCKS_MAX:
        raise Damaged("a stack of pieces changes too many blocks")
    return Stack(pieces[-1].below, names, sizes, pieces[-1].runs, patches)


def is_small(patches: Mapping[int, Patch], size: int) -> bool:
    """Whether a piece is much cheaper than storing anew the ``size`` bytes that were written to."""
    return _pages(size) > 1 and 2 * sum(patch.written for patch in patches.values()) <= min(size, BLOCK_BYTES)


def next_top(stack: Stack, patches: Mapping[int, Patch], size: int) -> bytes | None:
    """The piece that adds patches to a stack over ``size`` bytes.  None if it is time to merge the stack.

    It takes the place of the old top where the bytes of both need no more pages than its own.
    """
    piece, sizes = Piece(stack.below, stack.names, runs_of(patches)), stack.sizes
    plain = piece.encode()
    if stack.names:
        both = Piece(stack.below, stack.names[:-1], runs_of(layered(patches_of(stack.top), patches)))
        if len(both.runs) <= RUNS_MAX and _pages(len(joined := both.encode())) <= _pages(len(plain)):
            piece, sizes, plain = both, sizes[:-1], joined
    fits = (
        len(piece.earlier) < PIECES_MAX
        and len(piece.runs) <= RUNS_MAX
        and sum(sizes) + len(plain) <= min(size, STACK_BYTES_MAX)
        and len(stack.patches.keys() | patches.keys()) <= BLOCKS_MAX
    )
    return plain if fits else None


def _pages(size: int) -> int:
    return -(-(size + _WRAPPING_BYTES) // _PAGE_BYTES)
