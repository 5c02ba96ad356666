"""Per-key locks that keep related calls in order."""

from collections.abc import Hashable
from weakref import WeakValueDictionary

import trio


class KeyedLocks:
    """A FIFO lock for each key.  A lock exists only while a task holds it or waits for it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[Hashable, trio.StrictFIFOLock] = WeakValueDictionary()

    def taken(self, key: Hashable) -> trio.StrictFIFOLock:
        """Return the lock for ``key``, for an ``async with`` block."""
        return self._locks.setdefault(key, trio.StrictFIFOLock())

    async def wait(self, key: Hashable) -> None:
        """Wait until all tasks that now hold or wait for the lock on ``key`` have released it."""
        if key in self._locks:
            async with self.taken(key):
                pass
