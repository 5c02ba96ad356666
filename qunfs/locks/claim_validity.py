"""Track how long a holder can be sure that its claim has not been revoked (docs/internals/locks.md)."""

from typing import NamedTuple

from qunfs.locks.claims import Claim
from qunfs.locks.interfaces import LONG_AGO, ClockReading
from qunfs.locks.recall_mailbox import RELY_S, RecallMailbox


class ClaimObservation(NamedTuple):
    """A record of one lock operation.

    It has the send time, the number of mailbox notifications received before, and the claim's recall count in the
    reply.
    """

    sent: ClockReading
    rings: int
    asked: int


class ClaimValidity:
    """The period during which a claim is certain not to have been revoked.

    The period restarts with each operation whose recalls have all been answered, and with each poll of the mailbox that
    finds no recall.
    """

    def __init__(self, bell: RecallMailbox, now: ClockReading) -> None:
        self._bell, self._confirmed = bell, now
        self._sight: ClaimObservation | None = None
        self.rings = self._rings_answered = 0

    def holds(self, now: ClockReading) -> bool:
        """Return whether it is certain that no correct client has revoked the claim."""
        return self._since().is_within(RELY_S, now)

    def ring(self) -> None:
        """Stop renewing the period from mailbox polls, because another locker may have recalled the claim."""
        self._confirmed = self._since()
        self.rings += 1

    def is_rung(self) -> bool:
        """Return whether a mailbox notification about this claim has not been dealt with yet."""
        return self._rings_answered < self.rings

    def confirm(self, sight: ClaimObservation, claim: Claim | None) -> None:
        """Renew the period if the recalls that an operation showed have been answered.

        Only later recalls can then lead to a revocation.
        """
        for each in (self._sight, sight):
            if each is not None and (claim is None or claim.answered >= each.asked):
                self._confirmed, self._rings_answered = max(self._confirmed, each.sent), each.rings
        self._sight = sight

    def end(self) -> None:
        """Stop trusting a claim whose history is unknown.  The caller must have called :meth:`ring`."""
        self._confirmed, self._sight = LONG_AGO, None

    def _since(self) -> ClockReading:
        """Return the start of the current period.  Mailbox polls count only while no notification is pending."""
        return self._confirmed if self.is_rung() else max(self._confirmed, self._bell.heard)
