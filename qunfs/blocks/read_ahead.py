"""Fetches the blocks that a program is about to read, the more the longer it has read in order."""

import contextlib
from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

import trio

from qunfs.blocks.draft import Draft
from qunfs.blocks.names import BLOCK_BYTES
from qunfs.protocol.model.errors import QunfsError

AHEAD_MAX: Final = 32
"""Blocks: 8 MiB keep a gigabit link busy up to a round trip of 60 ms."""
STREAM_FROM: Final = 32
"""Blocks in order after which the rest is taken for a stream."""
_TOGETHER: Final = 16
"""Several for each server, which is then woken less often."""
_DISORDER: Final = 8
"""By how many blocks the kernel's reads may overtake each other."""
_RUNS_MAX: Final = 256


@dataclass(slots=True)
class _Run:
    """Reads in order, as indices of blocks."""

    first: int
    last: int
    asked: int
    passed: int
    """The first that the cache has not been told to let go of."""


class ReadAhead:
    """For all files of a mount."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._runs: OrderedDict[int, _Run] = OrderedDict()

    def reading(self, obj: int, draft: Draft, offset: int, size: int) -> None:
        """A read is about to begin."""
        if draft.base.size <= BLOCK_BYTES:
            return
        first, last = offset // BLOCK_BYTES, (offset + size - 1) // BLOCK_BYTES
        run = self._runs.pop(obj, None)
        if run is None or abs(first - run.last) > _DISORDER:
            run = _Run(first, last, first, first + STREAM_FROM)
        self._runs[obj] = run
        if len(self._runs) > _RUNS_MAX:
            self._runs.popitem(last=False)
        run.last = max(run.last, last)
        ahead = min(AHEAD_MAX, 2 * (run.last - run.first))
        while run.asked < min(run.last + ahead, (draft.base.size - 1) // BLOCK_BYTES):
            indices = range(run.asked + 1, run.asked + 1 + min(max(ahead, 1), _TOGETHER))
            behind = range(run.passed, max(run.passed, first - _DISORDER))
            self._nursery.start_soon(_move_on, draft, behind, indices)
            run.asked, run.passed = indices[-1], behind.stop


async def _move_on(draft: Draft, behind: range, indices: range) -> None:
    with contextlib.suppress(OSError, QunfsError):  # the read itself is going to fail
        await draft.let_go(behind)
        await draft.prefetch(indices)
