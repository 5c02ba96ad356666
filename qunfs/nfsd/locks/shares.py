"""DOS and Windows make a share reservation when they open a file.  Reservations exclude only each other."""

from typing import Final, NamedTuple

from qunfs.nfsd.locks.owners import Doomed, Origin, Owner, Quota

READING: Final = 1
WRITING: Final = 2


class Share(NamedTuple):
    """A share says what an owner does with a file, and what it denies to others: READING, WRITING, both or none."""

    access: int
    denied: int
    origin: Origin


class Shares:
    """Each owner has at most one reservation on an object."""

    def __init__(self, quota: Quota) -> None:
        self._quota = quota
        self._shares: dict[int, dict[Owner, Share]] = {}

    def share(self, obj: int, owner: Owner, wanted: Share) -> bool:
        """Make or replace a reservation if none is in the way.  Raises Full."""
        shares = self._shares.get(obj, {})
        others = (share for other, share in shares.items() if other != owner)
        if any(share.access & wanted.denied or share.denied & wanted.access for share in others):
            return False
        if owner not in shares:
            self._quota.require(owner.host.address)
            self._quota.count(owner.host.address, 1)
        self._shares.setdefault(obj, {})[owner] = wanted
        return True

    def unshare(self, obj: int, owner: Owner) -> None:
        if self._shares.get(obj, {}).pop(owner, None):
            self._quota.count(owner.host.address, -1)
            if not self._shares[obj]:
                del self._shares[obj]

    def free(self, doomed: Doomed) -> int:
        """End the reservations of some hosts, and return how many there were."""
        ended = [
            (obj, owner)
            for obj, shares in self._shares.items()
            for owner, share in shares.items()
            if doomed(owner.host, share.origin)
        ]
        for obj, owner in ended:
            self.unshare(obj, owner)
        return len(ended)
