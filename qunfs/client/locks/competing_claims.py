"""Decide how the byte ranges that other mounts and NFS servers have claimed on a file affect local lock requests.

A claim holds a limited number of ranges.  A locker with more locks merges them into *rough* ranges that include free
bytes, and splits those where others want to lock.  When it can split no further, a request that only rough ranges block
gets ENOLCK.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.client.locks.claims import Claim
from qunfs.client.locks.errors import LocksUnavailable
from qunfs.client.locks.ranges import Lock, LockKind, Span, in_the_way, lock_in_the_way
from qunfs.client.locks.recall_tracker import RecallTracker, is_confirmed
from qunfs.client.locks.table import LockTable, Request
from qunfs.objects.locks import CLIENT_CLAIMS_MAX, HELD_MAX, WANTED_MAX, admits

_FULL: Final = f"too many mounts and servers lock one file: the limit is {CLIENT_CLAIMS_MAX} for each client"
_TOO_MANY: Final = f"too many locked ranges: the limit is {HELD_MAX} while another mount or server also locks the file"
_TOO_ROUGH: Final = (
    f"cannot determine whether the range is free: another mount or server has over {HELD_MAX} locks on the file"
)


class CompetingClaims:
    """The byte ranges that other mounts and NFS servers have claimed on one file, as last reported."""

    def __init__(self, table: LockTable) -> None:
        self._table = table
        self.claims: Sequence[Claim] = ()
        self.recalls: Final = RecallTracker()
        self.leave_no_slot = False
        """True if this locker has no claim, and these claims leave it no slot for one."""

    def saw(self, claims: Sequence[Claim], now: float) -> None:
        self.claims = claims
        self.recalls.saw(claims, now)

    def blocking(self, request: Request) -> list[Claim]:
        """Return the claims that keep a request from being granted, and whose holders may therefore be recalled."""
        span = request.lock.span
        holders = [claim for claim in self.claims if claim.held and in_the_way(claim.held, span)]
        if self.leave_no_slot and not (request.is_test or holders or self.offered(request)):
            return list(self.claims)  # Only a slot is lacking.  Any claim may be dead, and revoking it would free one.
        return holders

    def offered(self, request: Request) -> list[Claim]:
        """Return the claims that have been offered a range which conflicts with a request."""
        return [claim for claim in self.claims if claim.offered and in_the_way(claim.offered, request.lock.span)]

    def admit(self, name: bytes, *beside: bytes) -> bool:
        """Return whether the replicas would accept a new claim, beside these claims and the named ones."""
        return admits([*beside, *(claim.name for claim in self.claims if not claim.is_absent)], name)

    def ahead_of(self, request: Request, own: Claim | None) -> int:
        """Return how many waiters will get a range before a waiting request.  Replicas serve them in order of name."""
        span = request.lock.span
        first = self.offered(request) or self.blocking(request)
        if own is None or not first or not request.waits:
            return 0
        # The order starts after the claim that has the range now, and wraps around.
        start = first[0].name
        own_rank = (own.name <= start, own.name)
        earlier = [claim for claim in self.claims if (claim.name <= start, claim.name) < own_rank]
        return len([claim for claim in earlier if in_the_way(claim.wanted, span)])

    def wanted(self) -> list[Span]:
        return [span for claim in self.claims for span in claim.wanted]

    def is_unclear(self, request: Request) -> bool:
        """Return whether a request is blocked only by approximate ranges, which may include unlocked bytes.

        Their holders give an exact answer once the request's range is listed as wanted at the replicas.
        """
        blockers = [] if self.leave_no_slot else self.blocking(request)
        return bool(blockers) and not any(lock_in_the_way(claim.held, request.lock.span) for claim in blockers)

    def ask_anew(self, spans: Sequence[Span]) -> None:
        """Recall the blocking claims afresh for the requests whose ranges are about to be listed as wanted.

        The holders answered earlier recalls without knowing these ranges, and may since have merged their locks into
        approximate (rough) ranges.
        """
        for request in self._table.requests:
            if request.lock.span in spans and not self.leave_no_slot:
                request.questions.clear()

    def judge(self, request: Request, own: Claim | None) -> None:
        """Finish a lock request that other clients' locks rule out, or a lock test whose result is known."""
        blockers = self.blocking(request)
        span = request.lock.span
        # A claim may be larger than its locks, so it refuses a request only once its holder has answered a recall.
        confirmed = [claim for claim in blockers if is_confirmed(claim, request)]
        obstacle = lock_in_the_way((held for claim in confirmed for held in claim.held), span)
        request.is_blocked |= any(claim.is_exact for claim in blockers)
        if obstacle is not None and not request.waits:
            self._table.end(request, _as_lock(request.lock.obj, obstacle))
        elif not request.is_test and (self.offered(request) or (own is not None and span in own.offered)):
            return  # The range is on offer, so wait until that is accepted or withdrawn.
        elif self.leave_no_slot and not request.is_test:
            if len(confirmed) == len(blockers) and not request.waits:
                self._table.end(request, error=LocksUnavailable(_FULL))
        elif blockers and obstacle is None and len(confirmed) == len(blockers):  # Only rough ranges are in the way.
            if not self._may_become_clear(request, own):
                self._table.end(request, error=LocksUnavailable(_TOO_ROUGH))
        elif not blockers and request.is_test:
            self._table.end(request)
        elif not blockers and own is not None and span in own.wanted:  # It is free, but the claim has no space for it.
            self._table.end(request, error=LocksUnavailable(_TOO_MANY))

    def _may_become_clear(self, request: Request, own: Claim | None) -> bool:
        """Return whether a request that only approximate (merged) lock ranges block may still get an exact answer.

        It may if its range has yet to be listed as wanted at the replicas, or if it can wait and a holder is too busy
        to answer.
        """
        wanted = () if own is None else own.wanted
        if request.lock.span not in wanted and len(wanted) < WANTED_MAX and not self.leave_no_slot:
            return True
        return request.waits and not all(claim.is_exact for claim in self.blocking(request))


def _as_lock(obj: int, span: Span) -> Lock:
    return Lock(obj, None, span.start, span.end, span.exclusive, LockKind(span.kind), span.pid, host=span.host)
