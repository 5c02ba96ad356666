"""Questions to the claims of other lockers on one file: whom to ask, whom to believe, and who has been silent."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.locks.claims import Claim
from qunfs.locks.ranges import lock_in_the_way
from qunfs.locks.table import Request

SILENCE_S: Final = 20.0
"""After which a claim is revoked.  Its holder has stopped relying on it 5 s before."""
ASK_AGAIN_S: Final = 5.0
"""How long a waiter goes without a sign of life from the holder."""
EVASIONS_MAX: Final = 30
"""A holder that is busy for so many questions is taken to hold all that it claims."""
_STEP_MAX_S: Final = 1.0
"""Of a longer time without an answer from the replicas no more counts: the holder may have had none either."""


@dataclass(slots=True)
class _Probe:
    seen: float
    alive: float
    """When the claim was first seen, or last had answered."""
    number: int = 0
    """Of the question that it has yet to answer; 0 if there is none."""
    silent_s: float = 0.0


class Probes:
    """One for each claim of another locker."""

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
        """The replicas have just shown the claim with this locker's question."""
        if probe := self._probes.get(claim.name):
            probe.number, probe.silent_s = claim.asked, 0.0

    def is_due(self, claim: Claim, request: Request, now: float) -> bool:
        """Whether to ask a claim that is in a request's way."""
        probe = self._probes[claim.name]
        if probe.number:
            return False
        if not request.waits or lock_in_the_way(claim.held, request.lock.span) is None:
            return not is_confirmed(claim, request)
        return not claim.is_exact or now >= probe.alive + ASK_AGAIN_S

    def unanswered(self, claim: Claim) -> int:
        """The number of a question to which a claim has been silent for too long; 0 if there is none."""
        probe = self._probes[claim.name]
        return probe.number if probe.silent_s >= SILENCE_S else 0


def is_confirmed(claim: Claim, request: Request) -> bool:
    """Whether a claim's owners really held its spans at some time after a request had come."""
    number = request.questions.get(claim.name)
    return number is not None and claim.answered >= number + (0 if claim.is_exact else EVASIONS_MAX)
