"""Numbering of a server's incarnations and of the starts within each (see :mod:`incarnation_tracking`)."""

from typing import Final, NamedTuple

from qunfs.protocol.model.limits import DEFAULT_LIMITS


class Incarnation(NamedTuple):
    """A server's incarnation number and its latest start number in that incarnation.  The first incarnation is 0.

    The start number rises at startup and periodically while serving, so that peers can detect an old copy of the disk.
    Its upper half is the count.  Its lower half is a tag that distinguishes two copies of the disk with the same count.
    """

    number: int
    start: int


UNKNOWN: Final = Incarnation(0, 0)
INCARNATION_STEP: Final = 10_000_000
"""Granularity of incarnation numbers, which are times in microseconds.

Each new incarnation makes all clients resend their requests.  This step limits a Byzantine server to one incarnation
every ten seconds, after an initial burst of the numbers that are not too far ahead of the clock.
"""
MARK_BITS: Final = 32
"""Width of the tag in a start number."""
_MARK: Final = (1 << MARK_BITS) - 1
"""Mask for the lower half of a start number, the tag that distinguishes starts with the same count."""


def incarnation_after(latest: int, wall_ns: int) -> int:
    """Return the number for a new incarnation, later than both ``latest`` and the wall clock."""
    return (max(wall_ns // 1000, latest) // INCARNATION_STEP + 1) * INCARNATION_STEP


def is_of_now(number: int, wall_ns: int, clocks: int = 1) -> bool:
    """Return whether this incarnation number is close to the current time, given the skew of ``clocks`` clocks."""
    distance_us = abs(wall_ns // 1000 - number)
    skew_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + INCARNATION_STEP
    return number % INCARNATION_STEP == 0 and distance_us <= clocks * skew_us


def start_after(start: int, now: float) -> int:
    """Return the next start number.  Its tag comes from the clock, to differ from that of any copy of the disk."""
    # The lowest bit is set so that the tag is never 0, which means that there is no tag.
    return (count_of(start) + 1) << MARK_BITS | int(now * 1e6) & _MARK | 1


def count_of(start: int) -> int:
    """Return the count of starts that a start number encodes."""
    return start >> MARK_BITS


def is_distinct(start: int) -> bool:
    """Return whether a start number has the tag that tells copies of a disk apart, and not just the count."""
    return start & _MARK != 0
