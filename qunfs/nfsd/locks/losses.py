"""Locks that clients have lost and still believe in.

NLM cannot tell a client of that, and a WRITE does not say under which lock it is made.  So all changes of that user at
that address fail until it unlocks.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.locks.ranges import Lock, without
from qunfs.nfsd.locks.owners import Doomed, Host, Quota, address_of, is_doomed, owner_of
from qunfs.nfsd.rpc import Address


class Losses:
    """They keep nobody out."""

    def __init__(self, quota: Quota) -> None:
        self.quota: Final = quota
        self._lost: dict[Address, list[Lock]] = {}

    def at(self, address: Address) -> Sequence[Lock]:
        """A later change leaves the result as it is."""
        return self._lost.get(address, ())

    def hosts(self) -> set[Host]:
        return {owner_of(lock).host for locks in self._lost.values() for lock in locks}

    def add(self, lock: Lock) -> None:
        address = address_of(lock)
        self._store(address, [*self.at(address), lock] if lock not in self.at(address) else [*self.at(address)])

    def unlock(self, gap: Lock) -> None:
        """Raises Full, since a hole makes two locks of one."""
        address = address_of(gap)
        if lost := self.at(address):
            left = [part for lock in lost for part in (without([lock], gap) if lock.obj == gap.obj else [lock])]
            self.quota.require(address, len(left) - len(lost))
            self._store(address, left)

    def free(self, doomed: Doomed) -> int:
        """Forget those of some hosts; how many those were."""
        ended = 0
        for address, lost in list(self._lost.items()):
            left = [lock for lock in lost if not is_doomed(doomed, lock)]
            ended += len(lost) - len(left)
            self._store(address, left)
        return ended

    def _store(self, address: Address, lost: list[Lock]) -> None:
        self.quota.count(address, len(lost) - len(self._lost.pop(address, ())))
        if lost:
            self._lost[address] = lost
