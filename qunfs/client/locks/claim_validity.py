"""Track how long a mount can be sure that its lock claim on a file has not been revoked (docs/internals/locks.md)."""

from typing import NamedTuple

from qunfs.client.locks.claims import Claim
from qunfs.client.locks.interfaces import LONG_AGO, ClockReading
from qunfs.client.locks.recall_mailbox import RELY_S, RecallMailbox


class ClaimObservation(NamedTuple):
    """A record of the recalls (other clients' requests for this mount's lock ranges) known at one lock operation.

    ``sent`` is the time at which the operation was sent.  ``notices`` counts the notifications of a possible recall
    that had arrived by then.  ``asked`` is the total number of recalls of the claim, according to the reply.
    """

    sent: ClockReading
    notices: int
    asked: int


class ClaimValidity:
    """The period during which a lock claim (this mount's reserved ranges of a file) is certain not to be revoked.

    A claim is revoked only if a recall, another client's request for it, goes unanswered.  So the period restarts with
    each operation whose recalls have all been answered, and with each poll for recalls that finds none.
    """

    def __init__(self, mailbox: RecallMailbox, now: ClockReading) -> None:
        self._mailbox = mailbox
        self._confirmed = now
        self._last_observation: ClaimObservation | None = None
        """What the previous operation showed.  The next one may be the answer to its recalls."""
        self.notices = 0
        """Number of notifications so far that the claim may have been recalled."""
        self._notices_answered = 0

    def holds(self, now: ClockReading) -> bool:
        """Return whether it is certain that no correct client has revoked the claim."""
        return self._since().is_within(RELY_S, now)

    def note_recall(self) -> None:
        """Stop extending the claim's validity with each poll for recalls, because another client may have sent one."""
        self._confirmed = self._since()
        self.notices += 1

    def has_open_notice(self) -> bool:
        """Return whether a notification that this claim may have been recalled has not been dealt with yet."""
        return self._notices_answered < self.notices

    def confirm(self, observation: ClaimObservation, claim: Claim | None) -> None:
        """Extend the claim's validity if all recalls that an operation showed have been answered.

        Only later recalls can then lead to a revocation.
        """
        for each in (self._last_observation, observation):
            if each is not None and (claim is None or claim.answered >= each.asked):
                self._confirmed = max(self._confirmed, each.sent)
                self._notices_answered = each.notices
        self._last_observation = observation

    def end(self) -> None:
        """Stop trusting a claim that may have old, unanswered recalls.  Call :meth:`note_recall` first."""
        self._confirmed = LONG_AGO
        self._last_observation = None

    def _since(self) -> ClockReading:
        """Return when the claim was last known to be safe.  Polls for recalls count only while none is pending."""
        if self.has_open_notice():
            return self._confirmed
        return max(self._confirmed, self._mailbox.polled_at)
