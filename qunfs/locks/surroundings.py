"""All that a locker needs besides the update core.  A mount gives it trio and its files, the simulator its own."""

import math
from collections.abc import Callable, Collection, Coroutine
from typing import Any, Final, NamedTuple, Protocol


class Moment(NamedTuple):
    """By both clocks: only the wall clock runs during a suspend, and only the other is never set."""

    monotonic: float
    wall_ns: int

    def is_within(self, seconds: float, now: "Moment") -> bool:
        return now.monotonic < self.monotonic + seconds and now.wall_ns < self.wall_ns + int(seconds * 1e9)


LONG_AGO: Final = Moment(-math.inf, 0)


class Signal(Protocol):
    """Once set, it stays so."""

    def set(self) -> None: ...

    async def wait(self, seconds: float) -> bool:
        """Whether it is set, after at most so long; that may be infinite."""


class Runtime(Protocol):
    """Time and tasks.  A task runs until it waits, and is cancelled only when all are."""

    def now(self) -> Moment: ...

    def signal(self) -> Signal: ...

    def spawn(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None: ...

    def tell(self, line: str) -> None:
        """For the log."""


class Cached(Protocol):
    """What a front end keeps of files.  The first two may raise anything."""

    async def refresh(self, obj: int) -> None:
        """A claim has grown: forget what others may have changed."""

    async def settle(self, obj: int, users: Collection[int]) -> None:
        """A claim is to shrink: give the replicas what was written to the file, and what these users have written."""

    async def discard(self, obj: int, users: Collection[int]) -> None:
        """A claim is lost, or that has failed: drop the same.  With ``obj`` 0, only what the users have written."""
