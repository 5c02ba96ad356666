"""Rate limit on the metadata that a confined client adds to a replica (docs/internals/sharing.md, "Growth").

Each client has a leaky bucket that drains by its allowance in a day.  Above one allowance, the replica tells that
client that the disk is full.  Above two, it answers BUSY, which promises nothing, so replicas need not agree on the
count.
"""

import struct
from collections.abc import Mapping, Sequence
from typing import Final

from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.operation import FINAL_KEY
from qunfs.protocol.replica.admission import Rights
from qunfs.protocol.store.interface import Overlay, StoreView

ALLOWANCE_MIN: Final = 4 << 20
ALLOWANCE_WITHOUT_QUOTA: Final = 256 << 20
_QUOTA_DIVISOR: Final = 16
_DAY_NS: Final = 86_400e9

_ROW_BYTES: Final = 16
_OBJECT_BYTES: Final = 256
"""Estimated storage overhead of a row, and of an object's history."""
_REFUNDED_BYTES: Final = 2048
"""Bytes that one update can free for a full refund.  Further ones count half, because old versions still hold them."""
_PENDING_MAX: Final = 4096
_NOTE: Final = b"growth %d"
_ACCOUNT: Final = struct.Struct(">dqqd")


def daily_allowance(quota_bytes: int | None) -> int:
    """Return the bytes of metadata that a confined client with this quota may add to a replica in a day."""
    return ALLOWANCE_WITHOUT_QUOTA if quota_bytes is None else max(quota_bytes // _QUOTA_DIVISOR, ALLOWANCE_MIN)


def cost_of(own: Sequence[ReplicaHistory], views: Mapping[int, Overlay]) -> tuple[int, int]:
    """Return the bytes to charge for an update, and the bytes by which it grows the data at rest.

    Both are negative if it frees enough.  All rows count, including lock claims and cached replies.
    """
    added, freed, removed = _OBJECT_BYTES * own.count(ZERO_HISTORY), 0, 0
    for view in views.values():
        changes = view.settle()
        for at in range(0, len(changes), 3):
            key, old, new = changes[at] or b"", changes[at + 1], changes[at + 2]
            freed += 0 if old is None else _ROW_BYTES + len(key) + len(old)
            added += 0 if new is None else _ROW_BYTES + len(key) + len(new)
        if FINAL_KEY in view.writes:  # The rest stays for an hour or so, and therefore keeps an eighth of its charge.
            removed += _OBJECT_BYTES + sum([_ROW_BYTES + len(key) + len(row) for key, row in view.scan()])
    refund = freed - max(0, freed - _REFUNDED_BYTES) // 2 + min(removed, _REFUNDED_BYTES) * 7 // 8
    return added - refund, added - freed - removed


class _Account:
    """One client's bucket level at the wall-clock time ``at_ns``, and the net total that it has ever added."""

    __slots__ = ("at_ns", "level", "total", "uncharged")

    def __init__(self, note: bytes) -> None:
        stored = _ACCOUNT.unpack(note) if len(note) == _ACCOUNT.size else (0.0, 0, 0, 0.0)
        self.level: float = stored[0]
        self.at_ns: int = stored[1]
        self.total: int = stored[2]
        self.uncharged: float = stored[3]
        """Bytes that this replica has fetched from its peers for the client.  They drain like the level."""


class GrowthLimit:
    """The accounts of the confined clients at one replica.  They are stored with each checkpoint."""

    def __init__(self, store: StoreView, rights: Mapping[int, Rights]) -> None:
        self._store, self._rights = store, rights
        self._accounts: dict[int, _Account] = {}
        self._pending: dict[LogicalTimestamp, tuple[int, int, int]] = {}
        """Map from a version to the refund that is due once it is established: (client, charge, growth)."""
        self.exhausted: Final[set[int]] = set()
        """Clients that have used up their allowance."""
        self.changed: Final[set[int]] = set()
        """Clients that have entered or left ``exhausted``.  The driver notifies them and empties this set."""

    def admits(
        self, client: int, record: Candidate, own: Sequence[ReplicaHistory], views: Mapping[int, Overlay], wall_ns: int
    ) -> bool:
        """Charge for an update that is about to be accepted, or return False if the client is too far over its limit.

        A refund waits until another update builds on this one.  Otherwise a client could collect it again and again,
        by sending a removal to too few replicas for it to take effect.
        """
        for version in record.lt_co:
            refund = self._pending.pop(version, None)
            if refund is not None:
                self._charge(refund[0], refund[1], refund[2], wall_ns)
        charge, growth = cost_of(own, views)
        if charge > 0 and self._drained(client, wall_ns).level > 2 * self._allowance(client):
            return False
        self._charge(client, max(charge, 0), max(growth, 0), wall_ns)
        if growth < 0:
            self._pending[record.lt] = (client, min(charge, 0), growth)
            if len(self._pending) > _PENDING_MAX:
                del self._pending[next(iter(self._pending))]
        return True

    def fetched(self, asker: int, rows: int, size: int, wall_ns: int) -> None:
        """Withhold refunds for rows that a client's request made this replica fetch, and that were never charged here.

        Otherwise a client could empty its bucket by adding rows at the other replicas, and removing them at all.
        Charging for them instead would stop a correct client whenever a spare server takes over its objects.
        """
        if rows and self._is_confined(asker):
            for client, rights in self._rights.items():
                if rights.volume == self._rights[asker].volume:
                    self._drained(client, wall_ns).uncharged += size + rows * _ROW_BYTES

    def refresh(self, wall_ns: int) -> None:
        """Apply the time that has passed, and any change of rights or quotas."""
        for client in {client for client, rights in self._rights.items() if rights.volume} | self.exhausted:
            self._classify(client, self._drained(client, wall_ns))

    def report(self) -> list[tuple[int, int, int, int]]:
        """Return (client, bucket level, daily allowance, net total) in bytes for each confined client."""
        accounts = [(client, self._accounts[client]) for client in sorted(self._accounts) if self._is_confined(client)]
        return [(client, int(one.level), self._allowance(client), one.total) for client, one in accounts]

    def _is_confined(self, client: int) -> bool:
        return client in self._rights and self._rights[client].volume != 0

    def _allowance(self, client: int) -> int:
        return daily_allowance(self._rights[client].quota_bytes if client in self._rights else None)

    def _drained(self, client: int, wall_ns: int) -> _Account:
        """Return a client's account as of now."""
        account = self._accounts.get(client)
        if account is None:
            account = self._accounts[client] = _Account(self._store.note(_NOTE % client))
        drained = max(0, wall_ns - account.at_ns) / _DAY_NS * self._allowance(client)
        account.level, account.at_ns = max(0.0, account.level - drained), wall_ns
        account.uncharged = max(0.0, account.uncharged - drained)
        return account

    def _charge(self, client: int, charge: int, growth: int, wall_ns: int) -> None:
        account = self._drained(client, wall_ns)
        withheld = min(account.uncharged, float(max(0, -charge)))
        account.uncharged -= withheld
        account.level, account.total = max(0.0, account.level + charge + withheld), max(0, account.total + growth)
        note = _ACCOUNT.pack(account.level, wall_ns, account.total, account.uncharged)
        self._store.set_note(_NOTE % client, note, can_wait=True)
        self._classify(client, account)

    def _classify(self, client: int, account: _Account) -> None:
        is_exhausted = self._is_confined(client) and account.level > self._allowance(client)
        if is_exhausted != (client in self.exhausted):
            self.exhausted.symmetric_difference_update([client])
            self.changed.add(client)
