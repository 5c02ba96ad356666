"""The clock that a job uses for the dates in its requests to block servers.

A server takes a date in a request to mean "this far from now" (``server/blocks/run_clock.py``), so a job's dates must
agree with the server's.  The job reads the date once, and counts on from there.  A scrub starts from the servers'
median date, and the other jobs from their machine's.

A job leaves out a server whose date is too far off.  It checks after each PIN and ENTER, before each page that gc
sweeps, and around the passes of a resize.
"""

import time
from typing import Final

from qunfs.protocol.model.limits import DEFAULT_LIMITS

SKEW_NS: Final = DEFAULT_LIMITS.client_time_window_ns
"""Allowed difference between two machines' dates."""


class JobClock:
    """A clock that starts at ``date_ns``, by default this machine's date, and ignores later changes of the date."""

    def __init__(self, date_ns: int | None = None) -> None:
        if date_ns is None:
            date_ns = time.time_ns()
        self.booted_ns: Final = date_ns - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        """The date at which the machine started, by this clock."""

    def now(self) -> int:
        """Return the date."""
        return self.booted_ns + time.clock_gettime_ns(time.CLOCK_BOOTTIME)

    def require_same(self, date_ns: int) -> None:
        """Raise OSError if a server's date is too far from this clock.

        A server takes each date in a request as a distance from its own, so it would keep blocks for the wrong time.
        """
        off_ns = abs(date_ns - self.now())
        if off_ns > SKEW_NS:
            raise OSError(f"its clock is {off_ns // 10**9:,} s off, or was just set: synchronise all clocks, and retry")
