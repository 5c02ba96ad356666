"""Limit the delay that each server may cause before the client prefers others.

Changing the quorum is expensive: the substitute server must fetch every object that it is asked about, and the original
server must catch up later.  So it is cheaper to wait out an occasional pause, such as a checkpoint.

Each server is therefore excused for one short delay at a stretch, and for a small share of the time in all.  Together,
b liars can waste at most b times that share.
"""

from typing import Final

ALLOWED_S: Final = 0.15
"""Maximum delay that a server may cause in one burst."""
ALLOWED_SHARE: Final = 0.05
"""Fraction of the client's time that a late server may cost in the long run."""


class DelayBudget:
    """A leaky bucket per server that accumulates the delay caused by its late replies."""

    def __init__(self) -> None:
        self._owed: dict[int, float] = {}
        """Map from server to the level of its bucket: the delay in seconds that has not yet leaked away."""
        self._counted_from: dict[int, float] = {}
        self._counted_until: dict[int, float] = {}
        """Start and end of the latest unbroken period of waiting, by server."""

    def is_excused(self, server: int, late_s: float, now: float) -> bool:
        """Record a late reply, and return whether the server is within its allowance.  Overlapping waits count once."""
        since = now - self._counted_until.get(server, now - late_s)
        owed = max(0.0, self._owed.get(server, 0.0) - ALLOWED_SHARE * since) + min(late_s, since)
        owed += self._reach_back(server, now - late_s, late_s > since)
        self._owed[server] = min(owed, 2 * ALLOWED_S)
        self._counted_until[server] = now
        return owed <= ALLOWED_S

    def _reach_back(self, server: int, began: float, overlaps: bool) -> float:
        """Return the part of a wait that precedes the period already counted, and extend that period.

        A lying server could otherwise hide delay by replying to its newest request first.
        """
        counted_from = self._counted_from.get(server, began) if overlaps else began
        self._counted_from[server] = min(began, counted_from)
        return max(0.0, counted_from - began)
