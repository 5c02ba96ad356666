"""Keep an upload from filling the link's buffer, in which all other requests would wait.

A connection to another machine sends more slowly while its round trip is clearly longer than on an idle link.  If a
much lower rate does not help, other traffic is the cause, and the limit is lifted for a while.
"""

import math
from typing import Final

from qunfs.net.tcp import Traffic

_TARGET_S: Final = 0.1
"""The queueing delay to aim at, as in LEDBAT (RFC 6817)."""
_ADJUST_S: Final = 0.5
"""Time over which the rate is averaged, and in which a deviation from the target is corrected."""
_RATE_MIN: Final = 16 << 10
"""The lowest limit, in bytes per second.

The kernel may send 64 KiB at once and then pause to keep to the limit.  That pause must not look like silence.
"""
_RATE_MAX: Final = 1 << 30
_YIELD_MAX: Final = 8
"""The largest factor by which the rate is lowered in order to reduce the delay."""
_COMPETE_S: Final = 30.0
"""How long to send without a limit once lowering the rate by ``_YIELD_MAX`` has not removed the delay.

Other traffic must then be causing the delay.
"""


class Pacer:
    """The limit on one connection's sending rate.  A server that fakes delays slows only the uploads to itself."""

    def __init__(self) -> None:
        self._limit = math.inf
        self._delivered = 0
        self._rate = 0.0
        """Moving average of the bytes delivered per second."""
        self._floor = 0.0
        """The rate below which yielding further is pointless, because other traffic must be causing the delay."""
        self._updated = 0.0
        self._competes_until = 0.0

    def limit(self, traffic: Traffic, idle_s: float, now: float) -> float:
        """Return the bytes per second to allow.  ``idle_s`` is the round trip on an idle link."""
        passed = min(now - self._updated, _COMPETE_S)
        self._updated = now
        self._rate = (self._rate * _ADJUST_S + max(0, traffic.delivered - self._delivered)) / (_ADJUST_S + passed)
        self._delivered = traffic.delivered
        # The kernel's round trip lags by seconds on a thin link, and the average rate is too low after a pause.
        round_trip_s = min(traffic.round_trip_s, traffic.in_flight / max(1.0, self._rate))
        excess_s = round_trip_s - idle_s - _TARGET_S
        if excess_s < -_TARGET_S / 2 or now < self._competes_until:
            self._limit = self._limit * 2**passed  # Double the limit each second.
            self._floor = 0.0
        elif excess_s > 0 or self._limit < math.inf:
            # Move the rate in proportion to the delay's distance from the target, but halve it at most.
            rate = traffic.in_flight / round_trip_s
            self._floor = max(self._floor, self._rate / _YIELD_MAX)
            self._limit = max(_RATE_MIN, rate * max(0.5, 1 - excess_s / _ADJUST_S))
            if rate < self._floor:
                self._limit = math.inf
                self._competes_until = now + _COMPETE_S
        if self._limit > _RATE_MAX:
            self._limit = math.inf
        return self._limit
