"""The clock by which a block server's pins, snapshots and garbage marks age.

Its readings are called *run times*, and those of the wall clock *dates*.  Run time passes only while the server runs,
so neither an outage nor a wrong date can end a pin or a grace period early.

A server cannot run for longer than the time that really passes, so pins and grace periods last at least as long as was
asked.  No request moves the clock.  It is saved once a minute, before each deletion, after each drop of snapshots, and
with each batch of index entries.  A start continues from the latest saved time, so a crash sets the clock back a
little, and never ahead.

Messages carry dates.  A server converts each by the present difference between its two clocks, so a date means "this
far from now".
"""

import time
from collections.abc import Callable
from typing import Final

_STEP_NS: Final = 10**9
"""Difference from the monotonic clock at which the date counts as changed.  Below it, conversions stay exact."""
_PAUSE_NS: Final = 60 * 10**9
"""The most time that :class:`Uptime` counts between two readings."""
_TIME_MAX: Final = (1 << 63) - 1


class Uptime:
    """A monotonic clock that leaves out long pauses, as of a virtual machine.  It must be read every few seconds."""

    def __init__(self, monotonic: Callable[[], int] = time.monotonic_ns) -> None:
        self._monotonic = monotonic
        self._last_ns = monotonic()
        self._total_ns = 0

    def __call__(self) -> int:
        now_ns = self._monotonic()
        self._total_ns += min(now_ns - self._last_ns, _PAUSE_NS)
        self._last_ns = now_ns
        return self._total_ns


class RunClock:
    """A clock that advances only while the server runs, and ignores changes of the date.

    It continues from ``saved_ns``.  If that is 0, it starts at the date, so that any dates in the store are valid run
    times.
    """

    def __init__(self, saved_ns: int, date: Callable[[], int], uptime: Callable[[], int]) -> None:
        self._date = date
        self._uptime = uptime
        date_ns = date()
        start_ns = saved_ns or date_ns
        self._origin_ns = start_ns - uptime()
        self._offset_ns = date_ns - start_ns

    def now(self) -> int:
        """Return the run time.

        It is the date minus an offset.  The monotonic clock serves only to notice that the date has jumped, and the
        offset is then corrected.  So conversions between dates and run times give the same result until the next jump.
        """
        earliest_ns = self._origin_ns + self._uptime()
        date_ns = self._date()
        latest_ns = self._origin_ns + self._uptime()  # The process may have been held up between the readings.
        if not earliest_ns - _STEP_NS <= date_ns - self._offset_ns <= latest_ns + _STEP_NS:
            self._offset_ns = date_ns - earliest_ns
        return date_ns - self._offset_ns

    def from_date(self, date_ns: int) -> int:
        """Return the run time that is as far from now as the date ``date_ns`` is."""
        self.now()
        return _shifted(date_ns, -self._offset_ns)

    def to_date(self, run_ns: int) -> int:
        """Return the date that is as far from now as the run time ``run_ns`` is."""
        self.now()
        return _shifted(run_ns, self._offset_ns)


def _shifted(time_ns: int, by_ns: int) -> int:
    """Add to a time, within the range that can be stored and sent.  The value 0 means "none", and is kept."""
    if not time_ns:
        return 0
    return min(max(1, time_ns + by_ns), _TIME_MAX)
