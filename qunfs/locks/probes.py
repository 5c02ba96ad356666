"""A locker questions the claims of others.  This module decides whom to ask, whom to believe, and who is silent."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.locks.claims import Claim
from qunfs.locks.ranges import lock_in_the_way
from qunfs.locks.table import Request

SILENCE_S: Final = 20.0
"""A claim that is silent for so long is revoked.  Its holder has stopped relying on it 5 s before."""
ASK_AGAIN_S: Final = 5.0
"""A waiter asks again if the holder has given no sign of life for so long."""
EVASIONS_MAX: Final = 30
"""A holder that is busy for so many questions is taken to hold all that it claims."""
_STEP_MAX_S: Final = 1.0
"""A gap between the replicas' answers counts as at most so much silence, since the holder may have had no answer
either.
"""


@dataclass(slots=True)
class _Probe:
    seen: float
    alive: float
    """The claim was first seen, or has last answered, at this time."""
    number: int = 0
    """The claim has yet to answer the question with this number, unless it is 0."""
    silent_s: float = 0.0


class Probes:
    """This keeps track of the questions to each claim of another locker on one file."""

    def __init__(self) -> None:
        self._probes: dict[bytes, _Probe] = {}

    def saw(self, claims: Sequence[Claim], now: float) -> None:
        self._probes = {claim.name: self._probes.get(claim.name) or _Probe(now, now) for claim in claims}
        for claim in claims:
            probe = self._probes[claim.name]
            if probe.number and claim.answered >= probe.number:
                probe.number, probe.alive = 0, now
            probe.silent_s += min(now - probe.seen, _STEP_MAX_S)
            probe.seen = now

    def asked(self, claim: Claim) -> None:
        """Note a question of this locker, which the replicas have just counted in the claim."""
        if probe := self._probes.get(claim.name):
            probe.number, probe.silent_s = claim.asked, 0.0

    def is_due(self, claim: Claim, request: Request, now: float) -> bool:
        """Return whether to ask a claim that is in a request's way."""
        probe = self._probes[claim.name]
        if probe.number:
            return False
        if not request.waits or (claim.is_exact and lock_in_the_way(claim.held, request.lock.span) is None):
            return not is_confirmed(claim, request)
        return not claim.is_exact or now >= probe.alive + ASK_AGAIN_S

    def unanswered(self, claim: Claim) -> int:
        """Return the number of a question that a claim has left unanswered for too long, or 0."""
        probe = self._probes[claim.name]
        return probe.number if probe.silent_s >= SILENCE_S else 0


def is_confirmed(claim: Claim, request: Request) -> bool:
    """Return whether a claim has said what it holds in answer to a question that came after the request."""
    number = request.questions.get(claim.name)
    return number is not None and claim.answered >= number + (0 if claim.is_exact else EVASIONS_MAX)
