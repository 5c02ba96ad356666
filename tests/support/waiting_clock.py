"""A trio clock for tests that use real sockets or threads, which ``autojump_clock`` would not wait for."""

import time
from typing import Final

import trio

_WAIT_MAX_S: Final = 0.05
"""Waits are cut into slices of this length, so that a pause of the process costs one slice at most.

The cushion of ``wait_all_tasks_blocked`` must be shorter.
"""
_READING_S: Final = 1e-6
"""Each reading is this much later than the last, because caches order events by their times."""


class WaitingClock(trio.abc.Clock):
    """A clock that runs only while all tasks wait.  Slow code and a paused process use up no timeout."""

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
