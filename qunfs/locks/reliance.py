"""How long one claim can be relied on (docs/internals/locks.md).  No I/O."""

from typing import NamedTuple

from qunfs.locks.bell import RELY_S, Bell
from qunfs.locks.claims import Claim
from qunfs.locks.surroundings import LONG_AGO, Moment


class Sight(NamedTuple):
    """Of an operation: when it was sent, the rings until then, and the questions that it has shown."""

    sent: Moment
    rings: int
    asked: int


class Reliance:
    """It begins anew with each operation whose questions are all answered, and with each silence of the bell."""

    def __init__(self, bell: Bell, now: Moment) -> None:
        self._bell, self._confirmed = bell, now
        self._sight: Sight | None = None
        self.rings = self._rings_answered = 0

    def holds(self, now: Moment) -> bool:
        """Whether no correct client can have revoked the claim."""
        return self._since().is_within(RELY_S, now)

    def ring(self) -> None:
        """Somebody may have asked since the bell was last heard."""
        self._confirmed = self._since()
        self.rings += 1

    def is_rung(self) -> bool:
        return self._rings_answered < self.rings

    def confirm(self, sight: Sight, claim: Claim | None) -> None:
        """Once the questions that an operation has shown are answered, only later ones can lead to a revocation."""
        for each in (self._sight, sight):
            if each is not None and (claim is None or claim.answered >= each.asked):
                self._confirmed, self._rings_answered = max(self._confirmed, each.sent), each.rings
        self._sight = sight

    def end(self) -> None:
        """After a ring: nothing is known of the claim's past."""
        self._confirmed, self._sight = LONG_AGO, None

    def _since(self) -> Moment:
        """The bell speaks only for claims whose rings are all answered."""
        return self._confirmed if self.is_rung() else max(self._confirmed, self._bell.heard)
