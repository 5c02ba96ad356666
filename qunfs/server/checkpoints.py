"""When a replica makes a checkpoint: a little before it has to, and at the same moment as the others.

An update needs nearly all replicas, so clients wait for the checkpoint of each.  If those come one after the other, the
waits add up, and each replica in turn looks slow enough to be left out.  So a replica estimates when it would have to
make one, and takes the *roundest* time of the wall clock until then: the one that the highest power of two divides.
Replicas under a similar load choose the same without a message.  Where clocks differ, only the overlap is lost.
"""

import math
import time
from collections.abc import Callable
from typing import Final

from qunfs.server.store import ReplicaStore

_FILL_MIN: Final = 0.5
"""No checkpoint is planned before the log is so full: each costs two flushes, whatever it writes."""


class Checkpoints:
    """Of one replica's store."""

    def __init__(self, store: ReplicaStore, wall_ns: Callable[[], int] = time.time_ns) -> None:
        self._store, self._wall_ns = store, wall_ns
        self._seen = -1
        """How many checkpoints the store had made, for whatever reason, when it began to fill."""
        self._began_ms = 0
        self._due_ms = 0
        """0 while none is planned."""

    def step(self) -> float:
        """Make a checkpoint if one is due; how long it is until the next.  Between batches.  Raises StorageError."""
        store = self._store
        fill = store.disk.fill()
        if fill and store.checkpoints != self._seen:
            self._seen, self._began_ms, self._due_ms = store.checkpoints, self._wall_ns() // 1_000_000, 0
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
    """Of the numbers above ``after`` and up to ``until``, the one that ends in the most zero bits."""
    zeros = (after ^ until).bit_length() - 1
    return until >> zeros << zeros
