"""How a server's lives and starts are numbered (:mod:`lives`)."""

from typing import Final, NamedTuple

from qunfs.protocol.model.limits import DEFAULT_LIMITS


class Life(NamedTuple):
    """A server's life, and its latest start in that.  Every server's first life is 0.

    A start is a number of two halves: how many there were, and what tells it from one on another disk that has counted
    as many.
    """

    number: int
    start: int


UNKNOWN: Final = Life(0, 0)
LIFE_STEP: Final = 10_000_000
"""A life's number is a time in microseconds, and a multiple of this.  So a server that lies can begin one every ten
seconds, and those at once that are not too far ahead of the clock: all clients ask anew each time."""
MARK_BITS: Final = 32
_MARK: Final = (1 << MARK_BITS) - 1
"""The half of a start's number that tells it from others."""


def life_after(latest: int, wall_ns: int) -> int:
    """The number of a new life."""
    return (max(wall_ns // 1000, latest) // LIFE_STEP + 1) * LIFE_STEP


def is_of_now(number: int, wall_ns: int, clocks: int = 1) -> bool:
    """Whether a life of this number may have just begun, allowing for the error of so many clocks."""
    off = abs(wall_ns // 1000 - number)
    return number % LIFE_STEP == 0 and off <= clocks * (DEFAULT_LIMITS.client_time_window_ns // 1000 + LIFE_STEP)


def start_after(start: int, now: float) -> int:
    """The next start.  Its lower half comes from the clock, to tell it from one that another disk has counted."""
    return (count_of(start) + 1) << MARK_BITS | int(now * 1e6) & _MARK | 1


def count_of(start: int) -> int:
    """How many starts there were."""
    return start >> MARK_BITS


def is_told_apart(start: int) -> bool:
    """Whether more is known of a start than how many there were."""
    return start & _MARK != 0
