"""The in-memory lock table of an earlier release's NFS server. qunfs itself does not use it.

A waiting request is *offered* to its client once no lock conflicts with it.  An offer blocks other owners like a lock,
but changes its owner's locks only when the client accepts it.  So a client that no longer wants the lock keeps exactly
what it had.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from qunfs.nfsd.locks.owners import Host, LockOrigin, LockSelector, Owner, Quota, QuotaExceeded

__all__ = [
    "END",
    "Host",
    "Lock",
    "LockOrigin",
    "LockSelector",
    "LockTable",
    "Owner",
    "Quota",
    "QuotaExceeded",
    "Waiter",
]

END: Final = 1 << 64
"""The end offset of a lock that extends to the end of the file, however large the file grows."""


class Lock(NamedTuple):
    """A lock on the bytes of an object from ``start`` up to, but excluding, ``end``."""

    obj: int
    owner: Owner
    start: int
    end: int
    exclusive: bool
    origin: LockOrigin = LockOrigin()

    def overlaps(self, other: "Lock") -> bool:
        return self.start < other.end and other.start < self.end

    def excludes(self, other: "Lock") -> bool:
        return (self.exclusive or other.exclusive) and self.overlaps(other) and self.owner != other.owner


@dataclass(eq=False, slots=True)
class Waiter:
    """A lock request that is blocked by a conflicting lock."""

    lock: Lock
    wording: bytes
    """The request as the client encoded it, by which the client recognises the grant."""
    is_offered: bool = False


class LockTable:
    """A table of POSIX record locks.

    The ``offer`` callback is called for each offer, which must be accepted or withdrawn after the callback returns.
    """

    def __init__(self, offer: Callable[[Waiter], None], locks: Quota, waiters: Quota) -> None:
        self._offer, self._lock_quota, self._waiter_quota = offer, locks, waiters
        self._held: dict[int, list[Lock]] = {}
        self._waiting: dict[int, list[Waiter]] = {}

    def held(self) -> list[Lock]:
        return [lock for locks in self._held.values() for lock in locks]

    def waiting(self) -> list[Waiter]:
        return [waiter for waiters in self._waiting.values() for waiter in waiters]

    def obstacle(self, wanted: Lock) -> Lock | None:
        """Return a lock, held or offered to a waiter, that conflicts with ``wanted``, or None."""
        return next(filter(wanted.excludes, self._claims(wanted.obj)), None)

    def lock(self, wanted: Lock) -> bool:
        """Acquire a lock unless there is a conflict, and return whether it was acquired.  Raises QuotaExceeded."""
        self._accept_touched(wanted)
        if self.obstacle(wanted):
            return False
        self._change(wanted, _with(self._held.get(wanted.obj, ()), wanted))
        return True

    def unlock(self, span: Lock) -> None:
        """Release a byte range.  Raises QuotaExceeded if splitting a lock in two would exceed the quota."""
        self._accept_touched(span)
        self._change(span, list(_without(self._held.get(span.obj, ()), span)))

    def wait(self, wanted: Lock, wording: bytes) -> None:
        """Queue a request that :meth:`lock` has refused.  A retransmission keeps its place.  Raises QuotaExceeded."""
        if waiter := self.waiter_for(wanted):
            waiter.lock, waiter.wording = wanted, wording
            return
        self._waiter_quota.require(wanted.owner.host.address)
        self._lock_quota.require(wanted.owner.host.address)
        self._waiter_quota.count(wanted.owner.host.address, 1)
        self._waiting.setdefault(wanted.obj, []).append(Waiter(wanted, wording))

    def waiter_for(self, wanted: Lock) -> Waiter | None:
        waiters = self._waiting.get(wanted.obj, ())
        return next((one for one in waiters if one.lock._replace(origin=wanted.origin) == wanted), None)

    def accept(self, waiter: Waiter) -> None:
        """Turn a pending offer to a waiter into a lock.  The client relies on the lock, so quotas are not checked."""
        if waiter.is_offered:
            self._dequeue(waiter)
            self._store(waiter.lock, _with(self._held.get(waiter.lock.obj, ()), waiter.lock))

    def withdraw(self, waiter: Waiter) -> None:
        """Remove a waiting or offered request, if it is still queued."""
        if waiter in self._waiting.get(waiter.lock.obj, ()):
            self._dequeue(waiter)
            self._wake(waiter.lock)

    def free(self, doomed: LockSelector) -> int:
        """Remove the locks and requests that ``doomed`` selects, and return how many there were."""
        waiters = [one for one in self.waiting() if doomed(one.lock.owner.host, one.lock.origin)]
        locks = {lock for lock in self.held() if doomed(lock.owner.host, lock.origin)}
        for waiter in waiters:
            self._dequeue(waiter)
        for lock in locks:
            self._lock_quota.count(lock.owner.host.address, -1)
        ended = [*locks, *(waiter.lock for waiter in waiters)]
        for obj, sample in {lock.obj: lock for lock in ended}.items():
            if left := [lock for lock in self._held.pop(obj, ()) if lock not in locks]:
                self._held[obj] = left
            self._wake(sample._replace(start=0, end=END))
        return len(ended)

    def _claims(self, obj: int) -> list[Lock]:
        return [*self._held.get(obj, ()), *(waiter.lock for waiter in self._offers(obj))]

    def _offers(self, obj: int) -> list[Waiter]:
        return [waiter for waiter in self._waiting.get(obj, ()) if waiter.is_offered]

    def _accept_touched(self, span: Lock) -> None:
        """Turn the locks that were offered to the owner of ``span``, and overlap it, into held locks.

        The owner's next call may overtake its reply to an offer, and the late reply must then have no effect.
        """
        for waiter in self._offers(span.obj):
            if waiter.lock.owner == span.owner and waiter.lock.overlaps(span):
                self.accept(waiter)

    def _change(self, span: Lock, locks: list[Lock]) -> None:
        self._lock_quota.require(span.owner.host.address, len(locks) - len(self._held.get(span.obj, ())))
        self._store(span, locks)

    def _store(self, span: Lock, locks: list[Lock]) -> None:
        self._lock_quota.count(span.owner.host.address, len(locks) - len(self._held.pop(span.obj, ())))
        if locks:
            self._held[span.obj] = locks
        self._wake(span)

    def _dequeue(self, waiter: Waiter) -> None:
        waiter.is_offered = False
        self._waiter_quota.count(waiter.lock.owner.host.address, -1)
        self._waiting[waiter.lock.obj].remove(waiter)
        if not self._waiting[waiter.lock.obj]:
            del self._waiting[waiter.lock.obj]

    def _wake(self, changed: Lock) -> None:
        """Offer locks to the waiters that a change has unblocked.

        Waiters usually want the same bytes, so search only that range, and test the last conflicting lock first.
        """
        waiters = [
            one for one in self._waiting.get(changed.obj, ()) if not one.is_offered and one.lock.overlaps(changed)
        ]
        if not waiters:
            return
        span = changed._replace(start=min(one.lock.start for one in waiters), end=max(one.lock.end for one in waiters))
        claims = list(filter(span.overlaps, self._claims(changed.obj)))
        obstacle: Lock | None = None
        for waiter in waiters:
            if obstacle is None or not waiter.lock.excludes(obstacle):
                obstacle = next(filter(waiter.lock.excludes, claims), None)
            if obstacle is None:
                claims.append(waiter.lock)
                waiter.is_offered = True
                self._offer(waiter)


def _without(locks: Iterable[Lock], span: Lock) -> Iterator[Lock]:
    for lock in locks:
        if not lock.overlaps(span) or lock.owner != span.owner:
            yield lock
            continue
        if lock.start < span.start:
            yield lock._replace(end=span.start)
        if span.end < lock.end:
            yield lock._replace(start=span.end)


def _with(locks: Iterable[Lock], new: Lock) -> list[Lock]:
    """Return the locks with ``new`` added, replacing its owner's locks in that range and merging equal neighbours."""
    others, joined = [], new
    for lock in _without(locks, new):
        touches = lock.end == new.start or new.end == lock.start
        if touches and lock._replace(start=new.start, end=new.end) == new:
            joined = joined._replace(start=min(lock.start, joined.start), end=max(lock.end, joined.end))
        else:
            others.append(lock)
    return [*others, joined]
