"""Make Python's cyclic garbage collector run rarely, since serving a request creates almost no cycles."""

import atexit
import gc
from typing import Final

_OBJECTS: Final = 50_000
"""Net number of new objects that triggers a collection, which then frees a few MB of closed connections and errors."""
YOUNG_EVERY_S: Final = 0.05
"""Interval at which :class:`GcSchedule` collects the youngest generation."""
ALL_EVERY_S: Final = 3600.0
"""Interval at which :class:`GcSchedule` collects all generations."""
_NEVER: Final = (1 << 31) - 1


def collect_rarely() -> None:
    """Raise the collection threshold, and exempt the existing objects (code and tables) from collection."""
    if gc.get_freeze_count():  # Free what has been dropped since the last call, such as a restarted replica.
        gc.unfreeze()
        gc.collect()
    gc.freeze()
    raise_threshold()


def raise_threshold() -> None:
    """Collect rarely, but exempt nothing yet, so that a daemon's first :func:`collect_rarely` has nothing to scan."""
    gc.set_threshold(_OBJECTS)
    skip_at_exit()


class GcSchedule:
    """A garbage collection schedule for a process with a large cache, where a full collection takes about 0.25 s.

    Python triggers a collection by allocations minus deallocations.  A cache that only replaces its entries triggers
    none, so the next collection has to scan the whole cache.  This schedule collects the youngest generation often, so
    that each object is scanned once, and the older generations rarely.
    """

    def __init__(self, now: float) -> None:
        # Otherwise a burst of allocations would trigger a full collection.
        gc.set_threshold(gc.get_threshold()[0], _NEVER, _NEVER)
        self.due = now + YOUNG_EVERY_S
        self._all_due = now + ALL_EVERY_S

    def step(self, now: float) -> None:
        """Run the next collection.  Call this between requests, once the time ``due`` has been reached."""
        self.due = now + YOUNG_EVERY_S
        if now < self._all_due:
            gc.collect(0)
        else:
            self._all_due = now + ALL_EVERY_S
            gc.collect()


def skip_at_exit() -> None:
    """Skip garbage collection at exit, and let the operating system reclaim the memory.

    Tearing down a large cache takes seconds, during which the process seems to hang.  The modules alone take a fifth of
    the run time of a short command.
    """
    atexit.register(gc.freeze)
