"""Prefetch blocks for sequential reads, with a window that grows with the length of the run."""

import contextlib
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import trio

from qunfs.bounded_dict import BoundedDict
from qunfs.client.blocks.draft import FileDraft
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.protocol.model.errors import QunfsError

AHEAD_MAX: Final = 32
"""Read-ahead window in blocks, shared by all files. 8 MiB fill a gigabit link up to a round trip of 60 ms."""
STREAM_FROM: Final = 32
"""Number of sequentially read blocks after which further ones are released from the cache once read."""
_AHEAD_MIN: Final = 4
_REORDER_BLOCKS: Final = 8
"""Distance in blocks by which the kernel's reads may be out of order and still count as sequential."""
_RUNS_MAX: Final = 256
_RECENT_READS: Final = 64
"""Number of recent sequential reads that are used to count the files being streamed concurrently."""


@dataclass(slots=True)
class _SequentialRun:
    """A run of sequential reads of one file.  All fields are block indices."""

    first: int
    """The block at which the run began."""
    last: int
    """The highest block that has been read."""
    asked: int
    """The last block that has been requested."""
    passed: int
    """The first block that has not yet been released from the cache."""


class ReadAhead:
    """The read-ahead state for all files of a mount."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._runs: BoundedDict[int, _SequentialRun] = BoundedDict(_RUNS_MAX)
        self._recent_readers: deque[int] = deque(maxlen=_RECENT_READS)

    def reading(self, obj: int, draft: FileDraft, offset: int, size: int) -> None:
        """Record that a read is about to start.  If it is sequential, prefetch ahead of it and release old blocks."""
        if draft.base.size <= BLOCK_BYTES:
            return
        first = offset // BLOCK_BYTES
        last = (offset + size - 1) // BLOCK_BYTES
        run = self._runs.get(obj)
        # Only adjacent blocks start a run, because random reads often fall near each other.
        gap_max = _REORDER_BLOCKS if run is not None and run.first < run.last else 1
        if run is None or abs(first - run.last) > gap_max:
            run = _SequentialRun(first, last, first, first + STREAM_FROM)
        self._runs.put(obj, run)
        run.last = max(run.last, last)
        # Release the blocks that are so far behind that no reordered read will need them.
        if first - run.passed >= 2 * _REORDER_BLOCKS:
            self._nursery.start_soon(_ignoring_errors, draft.let_go, range(run.passed, first - _REORDER_BLOCKS))
            run.passed = first - _REORDER_BLOCKS
        # The files that are being streamed share the window, and each earns its share by reading on.
        end = (draft.base.size - 1) // BLOCK_BYTES
        if run.first < run.last and run.asked < end:
            self._recent_readers.append(obj)
        share = max(_AHEAD_MIN, AHEAD_MAX // len({obj, *self._recent_readers}))
        ahead = min(share, 2 * (run.last - run.first))
        # Request several blocks from each server at once, so that it is woken less often.
        together = max(1, min(ahead, share // 2))
        while run.asked < min(run.last + ahead, end):
            self._nursery.start_soon(_ignoring_errors, draft.prefetch, range(run.asked + 1, run.asked + 1 + together))
            run.asked += together
        while run.asked >= end and obj in self._recent_readers:
            self._recent_readers.remove(obj)


async def _ignoring_errors(work: Callable[[range], Awaitable[None]], indices: range) -> None:
    with contextlib.suppress(OSError, QunfsError):  # The actual read will report the error.
        await work(indices)
