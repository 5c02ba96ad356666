"""Decide how many histories to leave out of a request because their timestamps are too far ahead.

A replica refuses a history whose logical time is too far ahead of its own clock.  Correct clocks differ, so a lying
server can show a time that only the fastest clock allows.  Once that server has built on it, the others refuse its
histories too.  A timestamp that some correct server may refuse is called *late*.

The client cannot tell whether a late history comes from a liar or from a correct server that it needs.  So it tries
each number in turn.  It first drops as many of the latest histories as a quorum can spare, then one fewer, and so on
down to none.  That is one *cycle*.

At some point in each cycle it drops exactly the liars' histories.  A quorum of correct servers then only has to wait
until its slowest clock reaches what its fastest has accepted.  But whenever fewer are dropped, the liars can get a new
late timestamp accepted.  So each cycle has twice as many attempts as the last, with longer pauses, until one outlasts
the clock skew.

A refusal for a late timestamp counts against nobody, or correct servers would accuse each other.  A liar that falsely
calls one late only lengthens the pauses.
"""

from typing import Final

_LATE_FOR_NS: Final = 60 * 1_000_000_000
"""Time without a far-future timestamp after which retries no longer allow for one.  Attempts are under 1 s apart."""
_DOUBLINGS_MAX: Final = 16
_STRETCHES_MAX: Final = 3
"""Maximum doublings of a repair's pause while it waits for clocks.  The pause is then at most 1.5 s."""


class LateTimestampPolicy:
    """The number of histories to drop for timestamps that are too far ahead: first as many as possible, then fewer."""

    def __init__(self, most: int) -> None:
        self._most: Final = most
        self.dropped = most
        """Number of late histories to leave out at present."""
        self._cycles = 0
        self._tries = 0
        """Failed attempts with the present value of ``dropped``."""
        self._last_ns = 0
        """Wall time of the last failed attempt that met a late timestamp."""

    def failed(self, first_tries: int, met_late: bool, wall_ns: int) -> None:
        """Count a failed attempt.  ``met_late`` is true if a late timestamp may have caused it.

        ``first_tries`` is the number of attempts that each value of ``dropped`` gets in the first cycle.
        """
        if self._has_expired(wall_ns):
            self._cycles = self._tries = 0
            self.dropped = self._most
        if not met_late:  # Operations on other objects, which saw no late timestamp, do not count.
            return
        self._last_ns = wall_ns
        self._tries += 1
        if self._tries >= self._tries_allowed(first_tries):
            self._tries = 0
            self._drop_fewer()

    def _has_expired(self, wall_ns: int) -> bool:
        """Return whether no far-future timestamp has caused a failure for so long that the retry state is reset.

        Only time resets it.  If failures on other objects did, no cycle of retries would ever get longer.
        """
        return wall_ns - self._last_ns > _LATE_FOR_NS

    def _tries_allowed(self, first_tries: int) -> int:
        return first_tries << min(self._cycles, _DOUBLINGS_MAX)

    def _drop_fewer(self) -> None:
        """Drop one history fewer, since it may be a correct server's.  After dropping none, start the next cycle."""
        self.dropped -= 1
        if self.dropped < 0:
            self.dropped = self._most
            self._cycles += 1

    def stretch(self) -> int:
        """Return the backoff factor, which doubles with each cycle of retries up to a limit."""
        return 1 << min(self._cycles, _STRETCHES_MAX)
