"""A trio clock for tests that use real sockets or threads, which ``autojump_clock`` would not wait for."""

import time
from typing import Final

import trio

_WAIT_MAX_S: Final = 0.05
"""Longest single wait.  Longer waits are split, so a pause of the process advances the clock by at most this much.

The cushion of ``wait_all_tasks_blocked`` must be shorter.
"""
_READING_S: Final = 1e-6
"""Time added on each read of the clock.  Readings must differ, because caches order events by time."""


class WaitingClock(trio.abc.Clock):
    """A clock that advances only while all tasks wait, so slow code or a paused process cannot cause a timeout."""

    def __init__(self) -> None:
        self._now = 100_000.0
        self._wait_began = self._wait_s = 0.0

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        self._now += _READING_S + min(self._wait_s, time.monotonic() - self._wait_began)
        self._wait_s = 0.0
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        self._wait_began = time.monotonic()
        self._wait_s = min(max(deadline - self._now, 0.0), _WAIT_MAX_S)
        return self._wait_s
