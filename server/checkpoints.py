"""Schedule checkpoints slightly early, so that all replicas make them at the same time.

An update needs nearly all replicas, so clients wait for the checkpoint of each.  If the checkpoints come one after
another, the waits add up, and each replica in turn looks slow enough to be left out of the quorum.  So a replica
estimates when its log will be full, and picks the *roundest* wall-clock time before then: the one divisible by the
highest power of two.  Replicas under similar load pick the same time without communicating.  If their clocks differ,
only the overlap is lost.
"""

import math
import time
from collections.abc import Callable
from typing import Final

from qunfs.server.store import ReplicaStore

_FILL_MIN: Final = 0.5
"""Minimum fill level of the write-ahead log before a checkpoint is scheduled.  Even a small one costs two flushes."""


class CheckpointScheduler:
    """The checkpoint scheduler of one replica's store."""

    def __init__(self, store: ReplicaStore, wall_ns: Callable[[], int] = time.time_ns) -> None:
        self._store = store
        self._wall_ns = wall_ns
        self._seen = -1
        """The store's checkpoint count, including unscheduled ones, when the log last began to fill."""
        self._began_ms = 0
        self._due_ms = 0
        """Wall-clock time of the scheduled checkpoint, or 0 if there is none."""

    def step(self) -> float:
        """Make a checkpoint if one is due.  Return the seconds until the next, or infinity if none is scheduled.

        Call it between batches of requests.  Raises StorageError.
        """
        store = self._store
        fill = store.disk.fill()
        if fill and store.checkpoints != self._seen:
            self._seen = store.checkpoints
            self._began_ms = self._wall_ns() // 1_000_000
            self._due_ms = 0
        if fill < _FILL_MIN:
            return math.inf
        now_ms = self._wall_ns() // 1_000_000
        if 0 < self._due_ms <= now_ms:
            store.checkpoint()
            return math.inf
        left_ms = int((now_ms - self._began_ms) * (1.0 - fill) / fill)
        self._due_ms = roundest(now_ms, now_ms + max(1, left_ms))
        return (self._due_ms - now_ms) / 1000


def roundest(after: int, until: int) -> int:
    """Return the number in the range ``(after, until]`` that has the most trailing zero bits."""
    zeros = (after ^ until).bit_length() - 1
    return until >> zeros << zeros
