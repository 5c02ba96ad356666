"""Per-key locks that keep related calls in order."""

import contextlib
from collections.abc import AsyncIterator, Hashable

import trio


class KeyedLocks:
    """A FIFO lock for each key.  A lock exists only while a task holds it or waits for it."""

    def __init__(self) -> None:
        self._locks: dict[Hashable, trio.StrictFIFOLock] = {}

    @contextlib.asynccontextmanager
    async def taken(self, key: Hashable) -> AsyncIterator[None]:
        """Hold the lock for ``key`` within the block."""
        lock = self._locks.setdefault(key, trio.StrictFIFOLock())
        try:
            async with lock:
                yield
        finally:
            if not lock.locked():
                self._locks.pop(key, None)

    async def wait(self, key: Hashable) -> None:
        """Wait until all tasks that now hold or wait for the lock on ``key`` have released it."""
        if key in self._locks:
            async with self.taken(key):
                pass
