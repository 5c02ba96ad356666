"""The locks that NFS clients hold or wait for, stored in the cluster-wide locking (``Locker``) and limited by quotas.

A waiting request is *offered* to its client once nothing conflicts with it.  An offer excludes other owners like a
lock, but changes its owner's locks only when the client accepts it.  So a client that no longer wants the lock keeps
exactly what it had.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from qunfs.client.locks.errors import LockLost
from qunfs.client.locks.locker import Locker
from qunfs.client.locks.ranges import Lock, LockKind, covers, including, without
from qunfs.client.locks.table import Request
from qunfs.nfsd.locks.owners import LockSelector, Quota, QuotaExceeded, address_of, is_selected
from qunfs.nfsd.rpc import Address
from qunfs.protocol.model.operation import Credentials

BLOCKED_AFTER_S: Final = 1.0
"""How long a blocking request waits for other mounts and servers to yield before the client gets BLOCKED."""


@dataclass(eq=False, slots=True)
class Waiter:
    """A blocking lock request whose client got BLOCKED and is waiting for a GRANTED callback."""

    request: Request
    callback_arguments: bytes
    """Encoded arguments of the GRANTED callback.  They echo the request, so that the client can match it."""
    is_listed: bool = True
    """True until the request is accepted, withdrawn or released, and so leaves the table of waiters."""

    @property
    def lock(self) -> Lock:
        return self.request.lock

    @property
    def is_offered(self) -> bool:
        """True if the lock is now reserved for this waiter, whose client has yet to accept it."""
        request = self.request
        return self.is_listed and request.is_done and request.obstacle is None and request.error is None


class ClientLocks:
    """The table of NFS clients' held and waiting locks.  Methods raise the errors of the ``Locker`` that stores them.

    ``on_wait`` is called with each new waiter, and must arrange for it to be accepted or withdrawn.
    """

    def __init__(
        self,
        locker: Locker,
        on_wait: Callable[[Waiter], None],
        on_lost: Callable[[list[Lock]], None],
        locks: Quota,
        waiters: Quota,
    ) -> None:
        self._locker = locker
        self._on_wait = on_wait
        self._on_lost = on_lost
        self._lock_quota = locks
        self._waiter_quota = waiters
        self._counted: dict[int, Counter[Address]] = {}
        """Map from a file to the number of its locks that are charged to each address's quota."""
        self._waiting: dict[int, list[Waiter]] = {}
        locker.on_lost.append(self._lost)

    def held(self) -> list[Lock]:
        return self._locker.held()

    def waiting(self) -> list[Waiter]:
        return [waiter for waiters in self._waiting.values() for waiter in waiters]

    def has(self, lock: Lock) -> bool:
        """Return whether a lock's owner already holds its whole range, counting locks offered to it by GRANTED."""
        offers = [waiter.lock for waiter in self._waiting.get(lock.obj, ()) if waiter.is_offered]
        own = [one.span for one in (*self._locker.held(lock.obj), *offers) if one.owner == lock.owner]
        return covers(own, lock._replace(kind=LockKind.RECORD).span)

    async def obstacle(self, wanted: Lock, who: Credentials) -> Lock | None:
        """Return a conflicting lock, held or being granted, from anywhere in the cluster, or None."""
        return await self._locker.test(wanted, who).outcome()

    async def lock(self, wanted: Lock, who: Credentials, *, reclaim: bool = False) -> bool:
        """Try to take a lock without blocking, and return whether it was granted.  Raises `QuotaExceeded`."""
        self._prepare(wanted._replace(uid=who.uid), including)
        obstacle = await self._locker.request(wanted, who, reclaim=reclaim).outcome()
        self._count(wanted.obj)
        return obstacle is None

    async def reclaim(self, wanted: Lock, who: Credentials) -> bool:
        """Reclaim a lock from before the server's restart, and return whether it was granted.

        A whole-file lock is retried as a record lock, because the client may have merged adjacent record locks.
        """
        try:
            return await self.lock(wanted, who, reclaim=True)
        except LockLost:
            return wanted.kind is LockKind.BOTH and await self.reclaim(wanted._replace(kind=LockKind.RECORD), who)

    async def lock_or_wait(self, wanted: Lock, who: Credentials, callback_arguments: bytes) -> bool:
        """Take a lock, or else queue the request and return False.  A retried request keeps its place."""
        waiter = self.waiter_for(wanted)
        if waiter is not None and not waiter.is_offered:
            waiter.request.lock = waiter.lock._replace(note=wanted.note)
            waiter.callback_arguments = callback_arguments
            return False
        self._prepare(wanted._replace(uid=who.uid), including)
        request = self._locker.request(wanted, who, wait=True, offer=True)
        if await request.wait(0.0 if request.is_blocked else BLOCKED_AFTER_S):
            is_granted = await request.outcome() is None and self._locker.accept(request)
            self._count(wanted.obj)
            return is_granted
        try:
            self._waiter_quota.require(address_of(wanted))
        except QuotaExceeded:
            self._locker.cancel(request)
            raise
        self._waiter_quota.count(address_of(wanted), 1)
        waiter = Waiter(request, callback_arguments)
        self._waiting.setdefault(wanted.obj, []).append(waiter)
        self._on_wait(waiter)
        return False

    def unlock(self, gap: Lock) -> None:
        """Unlock a range.  This may raise `QuotaExceeded`, because unlocking the middle of a lock splits it in two."""
        self._prepare(gap, without)
        self._locker.unlock(gap)
        self._count(gap.obj)

    def waiter_for(self, wanted: Lock) -> Waiter | None:
        """Return the waiting request for the same lock, whatever its origin and user, or None."""
        for waiter in self._waiting.get(wanted.obj, ()):
            if waiter.lock._replace(note=wanted.note, uid=wanted.uid) == wanted:
                return waiter
        return None

    def accept(self, waiter: Waiter) -> None:
        """Make a lock offered by GRANTED held, if the offer stands.  No quota applies: the client relies on it."""
        if waiter.is_offered:
            self._dequeue(waiter)
            if not self._locker.accept(waiter.request):
                self._on_lost([waiter.lock])
            self._count(waiter.lock.obj)

    def withdraw(self, waiter: Waiter) -> None:
        """Cancel a waiting or offered request, unless it has already been removed."""
        if waiter.is_listed:
            self._dequeue(waiter)
            self._locker.cancel(waiter.request)

    def free(self, selector: LockSelector) -> int:
        """Release the locks and requests that ``selector`` selects, and return how many there were."""
        for waiter in self.waiting():
            if is_selected(selector, waiter.lock):
                self._dequeue(waiter)
        ended = self._locker.release(lambda lock: is_selected(selector, lock))
        for obj in list(self._counted):
            self._count(obj)
        return ended

    def _lost(self, locks: list[Lock]) -> None:
        """Report lost locks to ``on_lost``, and remove them from the cluster-wide locking.

        While a lost lock stays in the ``Locker``, its uid's changes fail from every client machine.  If the holder is
        dead, they would fail forever.
        """
        self._on_lost(locks)
        for lock in locks:
            self._locker.unlock(lock)
        self._count(locks[0].obj)

    def _prepare(self, span: Lock, changed: Callable[[list[Lock], Lock], Iterable[Lock]]) -> None:
        """Accept the owner's pending grants that overlap ``span``, and check the quota for a lock or unlock there.

        An owner's next call may arrive before its reply to a GRANTED callback.  That late reply must then change
        nothing.

        ``changed`` computes the locks that the call would leave: it is ``including`` or ``without``.
        """
        for waiter in list(self._waiting.get(span.obj, ())):
            if waiter.lock.owner == span.owner and waiter.lock.overlaps(span):
                self.accept(waiter)
        held = self._locker.held(span.obj)
        self._lock_quota.require(address_of(span), len(list(changed(held, span))) - len(held))

    def _count(self, obj: int) -> None:
        """Update the lock quota to match the locks that are now held on an object."""
        before = self._counted.pop(obj, Counter())
        now = Counter(map(address_of, self._locker.held(obj)))
        for address in before | now:
            self._lock_quota.count(address, now[address] - before[address])
        if now:
            self._counted[obj] = now

    def _dequeue(self, waiter: Waiter) -> None:
        waiter.is_listed = False
        self._waiter_quota.count(address_of(waiter.lock), -1)
        self._waiting[waiter.lock.obj].remove(waiter)
        if not self._waiting[waiter.lock.obj]:
            del self._waiting[waiter.lock.obj]
