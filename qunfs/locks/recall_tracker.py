"""Track *recalls*, which ask other clients to give up claimed byte ranges that they have not really locked.

This module decides when to send one, when to trust the answer, and when to revoke the claim.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.locks.claims import Claim
from qunfs.locks.ranges import lock_in_the_way
from qunfs.locks.table import Request

SILENCE_S: Final = 20.0
"""Time without an answer to a recall after which a claim is revoked.  Its holder stops trusting it 5 s earlier."""
ASK_AGAIN_S: Final = 5.0
"""Time since the holder's last answer after which a waiting request recalls the claim again."""
EVASIONS_MAX: Final = 30
"""Number of recalls answered only with "busy" after which a holder is assumed to have locked all that it claims."""
_STEP_MAX_S: Final = 1.0
"""Maximum time that one gap between replies from the replicas adds to a holder's silence.

During a longer gap, the holder may have been unable to reach the replicas too.
"""


@dataclass(slots=True)
class _RecallState:
    seen: float
    alive: float
    """Time at which the claim was first seen or last answered a recall."""
    number: int = 0
    """Number of the recall that the claim has yet to answer, or 0 if there is none."""
    silent_s: float = 0.0


class RecallTracker:
    """The state of this mount's requests (recalls) that other clients give up their unused lock ranges on one file."""

    def __init__(self) -> None:
        self._probes: dict[bytes, _RecallState] = {}

    def saw(self, claims: Sequence[Claim], now: float) -> None:
        """Update each claim's record from the latest reply, and forget the claims that no longer exist."""
        self._probes = {claim.name: self._probes.get(claim.name) or _RecallState(now, now) for claim in claims}
        for claim in claims:
            probe = self._probes[claim.name]
            if probe.number and claim.answered >= probe.number:
                probe.number, probe.alive = 0, now
            probe.silent_s += min(now - probe.seen, _STEP_MAX_S)
            probe.seen = now

    def asked(self, claim: Claim) -> None:
        """Record that the replicas have just registered this mount's recall of another client's lock claim."""
        if probe := self._probes.get(claim.name):
            probe.number, probe.silent_s = claim.asked, 0.0

    def is_due(self, claim: Claim, request: Request, now: float) -> bool:
        """Return whether the holder of a claim that blocks a lock request should now be asked to give way."""
        probe = self._probes[claim.name]
        if probe.number:
            return False
        if not request.waits or (claim.is_exact and lock_in_the_way(claim.held, request.lock.span) is None):
            return not is_confirmed(claim, request)
        return not claim.is_exact or now >= probe.alive + ASK_AGAIN_S

    def unanswered(self, claim: Claim) -> int:
        """Return the number of a recall that a claim has left unanswered for too long, or 0."""
        probe = self._probes[claim.name]
        return probe.number if probe.silent_s >= SILENCE_S else 0


def is_confirmed(claim: Claim, request: Request) -> bool:
    """Return whether a claim's holder has confirmed its ranges by answering a recall sent after the request arrived."""
    number = request.questions.get(claim.name)
    return number is not None and claim.answered >= number + (0 if claim.is_exact else EVASIONS_MAX)
