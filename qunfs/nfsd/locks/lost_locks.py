"""Track locks that were lost, but that their clients still think they hold.

NLM cannot notify a client of a lost lock, and a WRITE does not name the lock that covers it.  So the user is fenced:
all changes by that user from that address fail until the lock is unlocked.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.client.locks.ranges import Lock, without
from qunfs.nfsd.locks.owners import LockSelector, Quota, address_of, is_selected
from qunfs.nfsd.rpc import Address


class LostLocks:
    """Lost locks by client address.  They conflict with no other lock, and only fence their users."""

    def __init__(self, quota: Quota) -> None:
        self.quota: Final = quota
        self._lost: dict[Address, list[Lock]] = {}

    def at(self, address: Address) -> Sequence[Lock]:
        """Return the lost locks of an address."""
        return self._lost.get(address, ())

    def all(self) -> list[Lock]:
        return [lock for locks in self._lost.values() for lock in locks]

    def of_owner(self, lock: Lock) -> list[Lock]:
        """Return the lost locks that have the same owner and file as ``lock``."""
        return [one for one in self.at(address_of(lock)) if one.obj == lock.obj and one.owner == lock.owner]

    def add(self, lock: Lock) -> None:
        self._lost.setdefault(address_of(lock), []).append(lock)
        self.quota.count(address_of(lock), 1)

    def unlock(self, gap: Lock) -> None:
        """Forget the owner's lost locks in a range.  Splitting a lock in two may raise `QuotaExceeded`."""
        address = address_of(gap)
        if lost := self.at(address):
            left = [part for lock in lost for part in (without([lock], gap) if lock.obj == gap.obj else [lock])]
            self.quota.require(address, len(left) - len(lost))
            self._store(address, left)

    def free(self, selector: LockSelector) -> int:
        """Forget the lost locks that ``selector`` selects, and return how many there were."""
        ended = 0
        for address, lost in list(self._lost.items()):
            left = [lock for lock in lost if not is_selected(selector, lock)]
            ended += len(lost) - len(left)
            self._store(address, left)
        return ended

    def _store(self, address: Address, lost: list[Lock]) -> None:
        self.quota.count(address, len(lost) - len(self._lost.pop(address, ())))
        if lost:
            self._lost[address] = lost
