"""The interfaces through which the lock manager (``Locker``) reaches clocks, tasks and cached files.

A mount implements them with trio and its open files, and the simulator has its own implementations.
"""

import math
from collections.abc import Callable, Collection, Coroutine
from typing import Any, Final, NamedTuple, Protocol


class ClockReading(NamedTuple):
    """A reading of the monotonic clock and the wall clock.

    Both are needed, because the monotonic clock stops during a suspend and the wall clock can be set.
    """

    monotonic: float
    wall_ns: int

    def is_within(self, seconds: float, now: ClockReading) -> bool:
        """Return whether ``now`` is less than ``seconds`` after this reading by both clocks."""
        return now.monotonic < self.monotonic + seconds and now.wall_ns < self.wall_ns + int(seconds * 1e9)


LONG_AGO: Final = ClockReading(-math.inf, 0)


class OneShotEvent(Protocol):
    """A one-shot event, which stays set once it is set."""

    def set(self) -> None: ...

    async def wait(self, seconds: float) -> bool:
        """Wait for at most ``seconds``, which may be infinite.  Return whether the signal is set."""


class AsyncRuntime(Protocol):
    """A provider of time, events and tasks.  A task runs until it waits, and tasks are only cancelled all together."""

    def now(self) -> ClockReading: ...

    def signal(self) -> OneShotEvent: ...

    def spawn(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None: ...

    def warn(self, line: str) -> None:
        """Write a line to the log."""


class FileCache(Protocol):
    """A mount's or NFS server's file cache, as locking needs it.  ``refresh`` and ``settle`` may raise anything."""

    async def refresh(self, obj: int) -> None:
        """Invalidate cached data that other clients may have changed.  Called before new ranges are locked."""

    async def settle(self, obj: int, users: Collection[int]) -> None:
        """Flush the file and all that these users have written.  Called before lock ranges pass to other clients."""

    async def discard(self, obj: int, users: Collection[int]) -> None:
        """Discard the writes that ``settle`` would flush, because flushing has failed or the locks are lost.

        If ``obj`` is 0, discard only the users' writes.
        """
