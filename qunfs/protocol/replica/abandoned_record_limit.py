"""Rate limit on the abandoned records that a client leaves on object ids that hold no data.

A record is *abandoned* if it is the first on an object id, and its request does not create an object there.

A record is a promise to refuse older ones, so it is kept forever, even on an unused id.  A replica therefore allows
each client :data:`ALLOWANCE` such ids, and then one per second.  It refuses the excess with BUSY, which promises
nothing, so replicas need not agree on the count.

Every client is charged, even a read-only one.  Lease objects, the session objects of chains, and counters outside the
benchmarks' ids count as empty too.  Adoptions, syncs and ids of which b+1 servers show a record are free, and a charge
is refunded if the object is created soon after.  ``qunfs status`` names a client when b+1 replicas report it, and its
JSON calls these records ``litter``.

A client that may write to some directory, or call an installed type, can still fill the disks.  So an update that
changes names is free here, and only a confined client is charged for it, by :mod:`growth_limit`.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgpack

from qunfs.bounded_dict import BoundedDict
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import ZERO_HISTORY, ZERO_TIMESTAMP, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS, is_misdated
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.store.interface import Overlay, StoreView

ALLOWANCE: Final = 1000
_EVERY_MS: Final = 1000
"""Time in which a client regains one id of its allowance."""
_FORGIVEN_MS: Final = 86_400
"""Time after which one id that a client left empty stops counting towards a warning: a thousand ids a day."""
_WARNING_MS: Final = ALLOWANCE // 2 * _FORGIVEN_MS
"""Outstanding time to forgive above which a client is reported: that of half an allowance of ids."""
_WARNING_MS_MAX: Final = 4 * _WARNING_MS
_OBJECTS_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max
"""Maximum number of objects in one request, and so the most by which a client can overdraw its allowance."""
_NOTE: Final = b"litter"
_SAVED_EVERY: Final = 128
"""Number of charges between forced writes of the accounts, and so the most that a crash can lose.

Each forced write costs a checkpoint.
"""
_REFUNDABLE: Final = 4096
"""Number of recently charged ids that are remembered for a refund."""


class _AbandonedIdAccount(NamedTuple):
    """One client's count of object ids that it used but left empty.

    Times are wall-clock milliseconds, so they stay valid across a restart.
    """

    objects: int
    paid_at: int
    """Time at which the client has its full allowance again."""
    forgiven_at: int
    """Time at which none of the ids counts towards a warning any more."""


class AbandonedRecordLimit:
    """A per-client limit on object ids that get their first record at this replica but stay empty."""

    def __init__(self, quorums: QuorumSystem, registry: Registry, store: StoreView) -> None:
        self._quorums = quorums
        self._registry = registry
        self._store = store
        self._accounts: dict[int, _AbandonedIdAccount] = _load_accounts(store)
        self._charged: BoundedDict[int, int] = BoundedDict(_REFUNDABLE)
        """Map from a recent empty id to the client charged for it, to refund a creation that succeeds on a retry."""
        self._unsaved = 0

    def admits(
        self, request: Request, own: Sequence[ReplicaHistory], changes: Mapping[int, Overlay], wall_ns: int
    ) -> bool:
        """Charge for a request that is about to be accepted, or return False if the client is over its limit.

        ``own`` has this replica's history of each object.  ``changes`` has the method's writes, and is empty for a
        repair.
        """
        abandoned: list[int] = []
        for place, view in enumerate(request.views):
            obj = view.obj
            if own[place] == ZERO_HISTORY:
                if not self.fills(obj, changes.get(obj)) and not self._is_used(view):
                    abandoned.append(obj)
            elif obj in self._charged and self.fills(obj, changes.get(obj)):
                self.refresh(wall_ns)
                self._charge(self._charged.pop(obj), -1, wall_ns // 1_000_000)
        # An update that writes a directory entry is exempt, since its client could fill the disks anyway.
        naming = self._registry.naming_rows
        if not abandoned or any(key[:1] in naming for view in changes.values() for key in view.writes):
            return True
        self.refresh(wall_ns)
        now = wall_ns // 1_000_000
        if self._charge(request.client, 0, now).paid_at - now > (ALLOWANCE - 1) * _EVERY_MS:
            return False
        self._charge(request.client, len(abandoned), now)
        for obj in abandoned:
            self._charged.put(obj, request.client)
        return True

    def refresh(self, wall_ns: int) -> None:
        """Clear the debts that were recorded while the clock was far ahead.

        Once the clock is right again, such a debt would look like the largest possible.
        """
        now = wall_ns // 1_000_000
        for client, account in self._accounts.items():
            if is_misdated((account.paid_at - ALLOWANCE * _EVERY_MS) * 1_000_000, wall_ns):
                self._accounts[client] = _AbandonedIdAccount(account.objects, now, now)

    def report(self) -> list[tuple[int, int, int]]:
        """Return (client, number of ids that it left empty, time in ns until which to warn) for each client."""
        accounts = sorted(self._accounts.items())
        return [
            (client, account.objects, (account.forgiven_at - _WARNING_MS) * 1_000_000) for client, account in accounts
        ]

    def fills(self, obj: int, changes: Overlay | None) -> bool:
        """Return whether the method's changes create a real object with this id, even if they also remove it."""
        if changes is None:
            return False
        for key in changes.writes:
            if key[0]:  # Keys that start with NUL belong to the protocol and do not count.
                place = self._registry.places.get(key)
                return place is None or place[0] <= obj < place[1]
        return False

    def _is_used(self, view: ObjectHistorySet) -> bool:
        """Return whether the id is in the initial file system, or a correct server already has a record of it.

        In the second case, that server has charged for the id if necessary.
        """
        # Each server is in one group only, so this sum is the union of the bit masks.
        users = sum([mask for history, mask in view.groups if history != ZERO_HISTORY])
        if self._quorums.exceeds_malevolent(users):
            return True
        return next(self._store.open(view.obj, ZERO_TIMESTAMP).scan(), None) is not None

    def _charge(self, client: int, objects: int, now: int) -> _AbandonedIdAccount:
        """Add ``objects`` ids to a client's account and return it.  A negative number refunds, and 0 only reads."""
        before = self._accounts.get(client) or _AbandonedIdAccount(0, now, now)
        account = self._accounts[client] = _AbandonedIdAccount(
            before.objects + objects,
            _later(before.paid_at, objects * _EVERY_MS, now, (ALLOWANCE + _OBJECTS_MAX) * _EVERY_MS),
            _later(before.forgiven_at, objects * _FORGIVEN_MS, now, _WARNING_MS_MAX),
        )
        if objects:
            self._unsaved = (self._unsaved + 1) % _SAVED_EVERY
            note = pack([(number, *other) for number, other in self._accounts.items()])
            self._store.set_note(_NOTE, note, can_wait=self._unsaved != 0)
        return account


def _later(time: int, by: int, now: int, most: int) -> int:
    """Return ``time`` advanced by ``by``, but at most ``most`` ahead of ``now``, even if the clock was set back."""
    return min(max(time, now) + by, now + most)


def _load_accounts(store: StoreView) -> dict[int, _AbandonedIdAccount]:
    """Load the persisted accounts.  If they are damaged, return none, which only resets the clients' allowances."""
    try:
        rows = msgpack.unpackb(store.note(_NOTE))
        return {
            int(client): _AbandonedIdAccount(int(count), int(paid), int(forgiven))
            for client, count, paid, forgiven in rows
        }
    except ValueError, TypeError, OverflowError:
        return {}
