"""Calls that must not overtake each other."""

import contextlib
from collections.abc import AsyncIterator, Hashable

import trio


class Turns:
    """A queue for each key, for as long as somebody is in it."""

    def __init__(self) -> None:
        self._locks: dict[Hashable, trio.StrictFIFOLock] = {}

    @contextlib.asynccontextmanager
    async def taken(self, key: Hashable) -> AsyncIterator[None]:
        lock = self._locks.setdefault(key, trio.StrictFIFOLock())
        try:
            async with lock:
                yield
        finally:
            if not lock.locked():
                self._locks.pop(key, None)

    async def wait(self, key: Hashable) -> None:
        """For those who have a turn or wait for one."""
        if key in self._locks:
            async with self.taken(key):
                pass
