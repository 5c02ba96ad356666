"""Fetches the blocks that a program is about to read, the more the longer it has read in order."""

import contextlib
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import trio

from qunfs.base.recent import remember
from qunfs.blocks.draft import Draft
from qunfs.blocks.names import BLOCK_BYTES
from qunfs.protocol.model.errors import QunfsError

AHEAD_MAX: Final = 32
"""Blocks, which streams share: 8 MiB keep a gigabit link busy up to a round trip of 60 ms."""
STREAM_FROM: Final = 32
"""Blocks in order after which the rest is taken for a stream."""
_AHEAD_MIN: Final = 4
_DISORDER: Final = 8
"""By how many blocks the kernel's reads may overtake each other."""
_RUNS_MAX: Final = 256
_LATELY: Final = 64
"""Reads in order, of files with more to fetch, by which streams are counted."""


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
        self._lately: deque[int] = deque(maxlen=_LATELY)

    def reading(self, obj: int, draft: Draft, offset: int, size: int) -> None:
        """A read is about to begin."""
        if draft.base.size <= BLOCK_BYTES:
            return
        first, last = offset // BLOCK_BYTES, (offset + size - 1) // BLOCK_BYTES
        run = self._runs.get(obj)
        if run is None or abs(first - run.last) > _DISORDER:
            run = _Run(first, last, first, first + STREAM_FROM)
        remember(self._runs, obj, run, _RUNS_MAX)
        run.last = max(run.last, last)
        if first - run.passed >= 2 * _DISORDER:
            self._nursery.start_soon(_quietly, draft.let_go, range(run.passed, first - _DISORDER))
            run.passed = first - _DISORDER
        end = (draft.base.size - 1) // BLOCK_BYTES
        if run.first < run.last and run.asked < end:
            self._lately.append(obj)
        share = max(_AHEAD_MIN, AHEAD_MAX // len({obj, *self._lately}))
        ahead = min(share, 2 * (run.last - run.first))
        together = max(1, min(ahead, share // 2))  # several for each server, which is then woken less often
        while run.asked < min(run.last + ahead, end):
            self._nursery.start_soon(_quietly, draft.prefetch, range(run.asked + 1, run.asked + 1 + together))
            run.asked += together
        while run.asked >= end and obj in self._lately:
            self._lately.remove(obj)


async def _quietly(work: Callable[[range], Awaitable[None]], indices: range) -> None:
    with contextlib.suppress(OSError, QunfsError):  # the read itself is going to fail
        await work(indices)
