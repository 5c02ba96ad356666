"""How much waiting each server may cause before a client goes elsewhere (protocol.md, "How long to wait").

Changing the quorum is dear: the server that steps in fetches every object that it is asked about, and later the other
one does.  So a pause now and then, as for a checkpoint, is better waited out.
"""

from typing import Final

ALLOWED_S: Final = 0.15
"""Waiting that a server may cause at a stretch."""
ALLOWED_SHARE: Final = 0.05
"""The part of the client's time that it may cost in the long run."""


class Lateness:
    """A leaky bucket for each server."""

    def __init__(self) -> None:
        self._owed: dict[int, float] = {}
        self._counted_from: dict[int, float] = {}
        self._counted_until: dict[int, float] = {}
        """The last stretch of waiting without a gap."""

    def is_excused(self, server: int, late_s: float, now: float) -> bool:
        """Count a late reply; whether the server is within its allowance.  Waits that overlap count once."""
        since = now - self._counted_until.get(server, now - late_s)
        owed = max(0.0, self._owed.get(server, 0.0) - ALLOWED_SHARE * since) + min(late_s, since)
        owed += self._reach_back(server, now - late_s, late_s > since)
        self._owed[server], self._counted_until[server] = min(owed, 2 * ALLOWED_S), now
        return owed <= ALLOWED_S

    def _reach_back(self, server: int, began: float, overlaps: bool) -> float:
        """The part of a wait before the stretch that is counted: a liar would answer its newest request first."""
        counted_from = self._counted_from.get(server, began) if overlaps else began
        self._counted_from[server] = min(began, counted_from)
        return max(0.0, counted_from - began)
