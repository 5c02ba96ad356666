"""This module tells for how long one claim can be relied on (docs/internals/locks.md)."""

from typing import NamedTuple

from qunfs.locks.bell import RELY_S, Bell
from qunfs.locks.claims import Claim
from qunfs.locks.surroundings import LONG_AGO, Moment


class Sight(NamedTuple):
    """An operation was sent at this moment and after so many rings, and has shown so many questions."""

    sent: Moment
    rings: int
    asked: int


class Reliance:
    """Reliance begins anew with each operation whose questions are all answered, and whenever the bell is silent."""

    def __init__(self, bell: Bell, now: Moment) -> None:
        self._bell, self._confirmed = bell, now
        self._sight: Sight | None = None
        self.rings = self._rings_answered = 0

    def holds(self, now: Moment) -> bool:
        """Return whether it is certain that no correct client has revoked the claim."""
        return self._since().is_within(RELY_S, now)

    def ring(self) -> None:
        """Stop going by the bell, because somebody may have asked for the claim."""
        self._confirmed = self._since()
        self.rings += 1

    def is_rung(self) -> bool:
        return self._rings_answered < self.rings

    def confirm(self, sight: Sight, claim: Claim | None) -> None:
        """Renew the reliance if the questions that an operation has shown are answered.

        Only later questions can then lead to a revocation.
        """
        for each in (self._sight, sight):
            if each is not None and (claim is None or claim.answered >= each.asked):
                self._confirmed, self._rings_answered = max(self._confirmed, each.sent), each.rings
        self._sight = sight

    def end(self) -> None:
        """Stop relying on a claim whose past is unknown.  The caller has called :meth:`ring`."""
        self._confirmed, self._sight = LONG_AGO, None

    def _since(self) -> Moment:
        """Return the moment from which the reliance counts.  The bell counts only while all rings are answered."""
        return self._confirmed if self.is_rung() else max(self._confirmed, self._bell.heard)
