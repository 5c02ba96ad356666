"""The wall clock that a client stamps all its changes with, so that what it does later never looks older."""

import time
from typing import Final

_CLOCK_REALTIME_COARSE: Final = 5
"""The clock that the kernel takes its "now" in a request from, clock_gettime(2); some ms behind the exact one."""
_TICK_NS: Final = 10_000_000
"""The longest tick that Linux has: a time further ahead is another client's, or this clock has been set back."""
_STEPS_MAX_NS: Final = 100_000
"""Within one tick, each change of an object makes its time a nanosecond later."""


class WallClock:
    """As the kernel's ticks show it: what is made and then touched must not look older for it."""

    def __init__(self) -> None:
        self._last = 0
        """The latest time that has been given out ahead of the clock."""

    def now(self) -> int:
        """Nanoseconds since 1970; many calls within a tick give the same."""
        now = time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)
        return self._last if now < self._last <= now + _TICK_NS else now

    def catch_up(self, moment: int) -> None:
        """Never again return less than a time that the replicas have set just ahead of this clock."""
        if 0 < moment - self.now() < _STEPS_MAX_NS:
            self._last = moment

    def after(self, moment: int) -> int:
        """The same, and later than something that has happened before."""
        now = self.now()
        if now > moment:
            return now
        self._last = moment + 1
        return self._last


WALL: Final = WallClock()
"""That of this process."""
