"""Decide how long a locker that waits for a range pauses between its polls of the file.

The replicas send a waiter a hint when its claim changes.  It polls all the same, since hints can be lost and holders
can die.  Without hints, it sleeps for most of the time that those ahead of it will need.  It knows who they are,
because replicas serve waiters in order of name.

A waiter that oversleeps delays the others.  If they based their own pauses on that delay, they would oversleep even
more.  So a waiter mainly goes by the length of its own last turn, and counts only a share of the turns it observes.

A *turn* is here the time for which one locker has the range.  A waiter is *outside* while the file has no free slot for
its claim (see ``claim_keeper``).
"""

import hashlib
import math
from typing import Final

POLL_FIRST_S: Final = 0.0007
POLL_MAX_S: Final = 0.1
"""Shortest and longest pause of the waiter that is next."""
BEHIND_MAX_S: Final = 0.8
"""Longest pause of a waiter that is further back.  It must notice an offer before that is withdrawn."""
_OUTSIDE_MIN_S: Final = 0.5
_OUTSIDE_MAX_S: Final = 2.5
_OUTSIDE_GROWTH: Final = 1.1
_GROWTH: Final = 1.3
_TURN_TRIPS: Final = 3
"""Round trips that every turn needs: to see the offer, to accept it, and to return the range."""
_OWN_SHARE: Final = 0.9
"""The part of the wait, as predicted from this locker's own turn, for which it sleeps."""
_OBSERVED_SHARE: Final = 0.4
"""The part of the wait, as predicted from the other lockers' turns, for which it sleeps."""
_NEXT_SHARE: Final = 0.25
"""The part of a turn that the next waiter pauses at least, since its polls compete with the holder's updates."""
_UNUSUAL: Final = 4
"""A turn that takes this many times as long as the last one says nothing about the next, and is not counted."""


class PollPacing:
    """The pauses of one locker on one file."""

    def __init__(self) -> None:
        self._poll_s = POLL_FIRST_S
        self._outside_s = _OUTSIDE_MIN_S
        self._trip_s = 0.0
        """A low estimate of the round trip."""
        self._due = -math.inf
        """The end of the last pause."""
        self._turn_s = 0.0
        """The length of this locker's last turn."""
        self._mean_s = 0.0
        """The mean length of the other lockers' turns during this wait."""
        self._began = 0.0
        self._first = -1
        """The number of waiters that were ahead when the wait began."""
        self._ahead = 0
        """The number of waiters that were ahead at the last poll."""
        self._moved = 0.0
        """Time at which that number last fell."""
        self._step_s = 0.0
        """How long each of the turns took by which it fell."""

    def restart(self) -> None:
        """Begin a new wait."""
        self._poll_s = POLL_FIRST_S
        self._first = -1

    def timed(self, seconds: float) -> None:
        """Record how long an operation took.  The estimate rises slowly, because contention delays some."""
        self._trip_s = min(seconds, _GROWTH * self._trip_s + POLL_FIRST_S)

    def released(self, now: float) -> None:
        """Record that a range has been returned.  If the locker has waited for it, that ends its turn."""
        if self._due > -math.inf:
            own_s = min(now - self._due, 2 * max(self._turn_s, _TURN_TRIPS * self._trip_s))
            self._turn_s = min(self._mean_s, own_s)
            self._due = -math.inf

    def behind(self, ahead: int, now: float) -> float:
        """Return the pause of a waiter that has ``ahead`` others before it."""
        if ahead > self._first:  # A new wait has begun.
            self._first = ahead
            self._began = now
            self._moved = now
        elif ahead < self._ahead:  # The line has moved.
            step_s = (now - self._moved) / (self._ahead - ahead)
            if step_s > _UNUSUAL * max(self._step_s, POLL_MAX_S / 2):
                self._first = ahead
                self._began = now
            self._poll_s = POLL_FIRST_S
            self._moved = now
            self._step_s = step_s
        self._ahead = ahead
        self._poll_s = min(POLL_MAX_S, _GROWTH * self._poll_s)
        self._mean_s = (now - self._began) / max(1, self._first - ahead)
        # Sleep for the longest of three estimates: by this locker's own turn, by the turns seen, and a plain backoff.
        turn_s = max(self._turn_s, _TURN_TRIPS * self._trip_s)
        observed_s = _OBSERVED_SHARE * min(ahead * self._mean_s, now - self._began)
        next_s = min(POLL_MAX_S, max(self._poll_s, _NEXT_SHARE * turn_s))
        pause_s = min(BEHIND_MAX_S, max(next_s, _OWN_SHARE * ahead * turn_s, observed_s))
        self._due = now + pause_s
        return pause_s

    def outside(self, seed: bytes) -> float:
        """Return the pause of a waiter that has found no slot for its claim.

        It adapts until about every second poll finds a slot.  ``seed`` spreads out waiters that have come together.
        """
        self._outside_s = min(_OUTSIDE_MAX_S, self._outside_s * _OUTSIDE_GROWTH)
        return self._outside_s * (0.25 + 1.5 * hashlib.sha256(seed).digest()[0] / 255)

    def admitted(self) -> None:
        """Record that the claim has found a slot, which shortens the pauses of :meth:`outside`."""
        self._outside_s = max(_OUTSIDE_MIN_S, self._outside_s / _OUTSIDE_GROWTH**2)
