"""A locker needs these things besides the update core.

A mount gives it trio and its files, and the simulator gives it its own.
"""

import math
from collections.abc import Callable, Collection, Coroutine
from typing import Any, Final, NamedTuple, Protocol


class Moment(NamedTuple):
    """A moment has both clocks, because the monotonic one stops during a suspend and the wall clock can be set."""

    monotonic: float
    wall_ns: int

    def is_within(self, seconds: float, now: "Moment") -> bool:
        return now.monotonic < self.monotonic + seconds and now.wall_ns < self.wall_ns + int(seconds * 1e9)


LONG_AGO: Final = Moment(-math.inf, 0)


class Signal(Protocol):
    """A signal stays set once it is set."""

    def set(self) -> None: ...

    async def wait(self, seconds: float) -> bool:
        """Wait for at most so many seconds, which may be infinite.  Return whether the signal is set."""


class Runtime(Protocol):
    """A runtime provides time and tasks.  A task runs until it waits, and is cancelled only when all are."""

    def now(self) -> Moment: ...

    def signal(self) -> Signal: ...

    def spawn(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None: ...

    def tell(self, line: str) -> None:
        """Write a line to the log."""


class Cached(Protocol):
    """A front end implements this for the files that it caches.  ``refresh`` and ``settle`` may raise anything."""

    async def refresh(self, obj: int) -> None:
        """Forget what others may have changed, because a claim has grown."""

    async def settle(self, obj: int, users: Collection[int]) -> None:
        """Commit the file and all that these users have written, because a claim is about to shrink."""

    async def discard(self, obj: int, users: Collection[int]) -> None:
        """Drop what ``settle`` would commit, because that has failed or the claim is lost.

        If ``obj`` is 0, only the users' writes are dropped.
        """
