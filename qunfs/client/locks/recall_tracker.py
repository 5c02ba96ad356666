"""Track *recalls*, which ask other clients to give up claimed byte ranges that they have not really locked.

This module decides when to send one, when to trust the answer, and when to revoke the claim.

A claim may be larger than its locks, so a non-blocking request is refused only after a fresh recall has been answered.
Blocking requests share their recalls, whoever has sent them.  A holder that is busy committing answers only that it is
alive, which refuses no request until it has done so EVASIONS_MAX times.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.client.locks.claims import Claim
from qunfs.client.locks.ranges import in_the_way, lock_in_the_way
from qunfs.client.locks.table import Request

SILENCE_S: Final = 20.0
"""Time without an answer to a recall after which a claim is revoked.  Its holder stops trusting it 5 s earlier."""
ASK_AGAIN_S: Final = 3.0
"""Time for which a claim must have stayed the same, and answered nobody, before a waiting request recalls it."""
OFFER_S: Final = 1.5
"""Time after which an offer that has not been accepted is withdrawn, by a recall."""
EVASIONS_MAX: Final = 30
"""Number of recalls answered only with "busy" after which a holder is assumed to have locked all that it claims."""
_STEP_MAX_S: Final = 1.0
"""Maximum time that one gap between replies from the replicas adds to a holder's silence.

During a longer gap, the holder may have been unable to reach the replicas too.
"""


@dataclass(slots=True)
class _RecallState:
    claim: Claim
    seen: float
    alive: float
    """Time at which the claim was first seen, got or returned a range, or answered a recall."""
    number: int = 0
    """Number of a recall, by anybody, that the claim has yet to answer, or 0 if there is none."""
    own: int = 0
    """Number of this locker's latest recall."""
    silent_s: float = 0.0
    """How long the recall ``number`` has been seen to go unanswered."""
    offered_s: float = 0.0
    """How long the claim has been seen to have an offer without accepting it."""


class RecallTracker:
    """The state of this mount's requests (recalls) that other clients give up their unused lock ranges on one file."""

    def __init__(self) -> None:
        self._states: dict[bytes, _RecallState] = {}

    def saw(self, claims: Sequence[Claim], now: float) -> None:
        """Update each claim's record from the latest reply, and forget the claims that no longer exist."""
        self._states = {claim.name: self._states.get(claim.name) or _RecallState(claim, now, now) for claim in claims}
        for claim in claims:
            state = self._states[claim.name]
            old = state.claim
            step_s = min(now - state.seen, _STEP_MAX_S)
            if _is_alive(old, claim):
                state.alive = now
            state.silent_s += step_s
            if claim.answered >= state.number:
                state.number = _open_recall(claim)
                state.silent_s = 0.0
            state.offered_s = state.offered_s + step_s if claim.offered and old.offered else 0.0
            state.claim = claim
            state.seen = now

    def asked(self, claim: Claim) -> None:
        """Record that the replicas have just registered this mount's recall of another client's lock claim."""
        if state := self._states.get(claim.name):
            state.own = claim.asked

    def is_due(self, claim: Claim, request: Request, now: float, has_other_claims: bool = False) -> bool:
        """Return whether the holder of a claim that blocks a lock request should now be asked to give way."""
        state = self._states[claim.name]
        span = request.lock.span
        is_rough = claim.is_exact and in_the_way(claim.held, span) and not lock_in_the_way(claim.held, span)
        # A request that cannot wait, or that only rough ranges block, needs an answer to a recall of its own.  An older
        # answer may predate an unlock.
        if not request.waits or is_rough:
            return claim.answered >= state.own and not is_confirmed(claim, request)
        is_first = not (claim.is_exact or has_other_claims)  # Later waiters leave an inexact claim to the first.
        return not state.number and (is_first or now >= state.alive + ASK_AGAIN_S)

    def is_late(self, claim: Claim) -> bool:
        """Return whether a claim has left an offer unaccepted for too long."""
        return self._states[claim.name].offered_s >= OFFER_S

    def silent_s(self, claim: Claim) -> float:
        """Return for how long a claim has been seen to leave a recall unanswered."""
        return self._states[claim.name].silent_s

    def unanswered(self, claim: Claim) -> int:
        """Return the number of a recall that a claim has left unanswered for too long, or 0."""
        state = self._states[claim.name]
        return state.number if state.silent_s >= SILENCE_S else 0


def _is_alive(old: Claim, new: Claim) -> bool:
    return new.answered > old.answered or new.held != old.held


def _open_recall(claim: Claim) -> int:
    """Return the number of the latest recall if it is unanswered, or 0.  All waiters share it, whoever has sent it."""
    return claim.asked if claim.answered < claim.asked else 0


def is_confirmed(claim: Claim, request: Request) -> bool:
    """Return whether a claim's holder has confirmed its ranges by answering a recall sent after the request arrived."""
    number = request.questions.get(claim.name)
    return number is not None and claim.answered >= number + (0 if claim.is_exact else EVASIONS_MAX)
