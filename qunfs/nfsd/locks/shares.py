"""Share reservations, which DOS and Windows clients make on open.  They conflict only with each other."""

from typing import Final, NamedTuple

from qunfs.nfsd.locks.owners import LockOrigin, LockSelector, Owner, Quota

READING: Final = 1
WRITING: Final = 2


class Share(NamedTuple):
    """A share reservation: the access that an owner uses and denies to others, as masks of READING and WRITING."""

    access: int
    denied: int
    origin: LockOrigin


class Shares:
    """The table of share reservations.  Each owner has at most one on an object."""

    def __init__(self, quota: Quota) -> None:
        self._quota = quota
        self._shares: dict[int, dict[Owner, Share]] = {}

    def share(self, obj: int, owner: Owner, wanted: Share) -> bool:
        """Add or replace a reservation, or return False if another conflicts.  Raises `QuotaExceeded`."""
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

    def free(self, selector: LockSelector) -> int:
        """Remove the reservations that ``selector`` selects, and return how many there were."""
        ended = [
            (obj, owner)
            for obj, shares in self._shares.items()
            for owner, share in shares.items()
            if selector(owner.host, share.origin)
        ]
        for obj, owner in ended:
            self.unshare(obj, owner)
        return len(ended)
