"""Rate limit on the metadata that confined clients add to a replica.

Each volume has a leaky bucket that drains by its allowance in a day.  Above one allowance, the replica tells the
volume's clients that the disk is full.  Above two, it answers BUSY to updates that add rows.  That promises nothing,
so replicas need not agree on the count.

The *allowance* is the number of bytes that a volume may add in a day, and the *level* is the number in its bucket.
An update that frees space earns a *refund*, which lowers the level.

An update is charged for the net growth of all rows, and for each id that gets its first record.  An unconfined client
is never charged.  Some updates are *essential*, and pass at any level: those that are small, use no new id, and add no
rows on balance.  So removals, truncations, heartbeats and the no-op that cancels an update always work.  A client
cancels a refused update, and reports ENOSPC, once b+1 replicas have given this reason.

Large updates in a volume are not queued for write-back, so a full queue fits into the second allowance.  If other
mounts have used that up meanwhile, the queue is kept as on full disks, and calls behind it get ENOSPC.

The limit is not exact.  A modified client can add a few KiB of free replies to each object that it has paid for.
Essential updates fill only what each object limits anyway: its extended attributes, lock claims, receipts and cached
replies.  They are still charged, so the volume gets no new object until that debt has drained.  But repairs are not
charged, and neither are the old versions of small rows and of replies.  So a modified client can add a multiple of its
allowance.
"""

import struct
from collections.abc import Mapping, Sequence
from typing import Final

from qunfs.bounded_dict import BoundedDict
from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.lease import MARK_KEY
from qunfs.protocol.model.methods import FINAL_KEY, TYPE_KEY
from qunfs.protocol.replica.admission import Rights
from qunfs.protocol.replica.duplicate_requests import AFTER_ENTRIES, ENTRIES, HORIZONS
from qunfs.protocol.store.interface import Overlay, StoreView

ALLOWANCE_MIN: Final = 4 << 20
ALLOWANCE_WITHOUT_QUOTA: Final = 256 << 20
_QUOTA_DIVISOR: Final = 16
_DAY_NS: Final = 86_400e9

_ROW_BYTES: Final = 16
_OBJECT_BYTES: Final = 256
"""Estimated storage overhead of a row, and of an object's history."""
_REFUNDED_BYTES: Final = 2048
"""Bytes that one update can free in an object for a full refund.

Further bytes are refunded only in part, since old versions still hold them.
"""
_FREE_REPLY_BYTES: Final = 4096
"""Bytes of cached replies that an object holds free of charge, which is enough for about 20 sessions."""
_SMALL_BYTES: Final = 1024
"""Most that an update may cost for each of its objects, and still be accepted above two allowances."""
_ATTRIBUTES_KEY: Final = b"a"
_ATTRIBUTES_COPIES: Final = 3
"""How often an update may store a file's or directory's attributes again, beyond _SMALL_BYTES.

Long ACLs make that row large.  It stays in the old version, in the cached answer, and in the report to a lease holder.
"""
_LOWERED_LEVEL: Final = 1.125
"""Highest level, in allowances, just after the allowance was lowered.  It leaves space for queued updates."""
_PENDING_MAX: Final = 4096
_NOTE: Final = b"growth of volume %d"
_CLIENT_NOTE: Final = b"growth %d"
"""Name of a single client's account, which is only read."""
_ACCOUNT: Final = struct.Struct(">dqqd")
"""Layout of a stored :class:`_Account`: level, at_ns, total, uncharged.  The allowance follows in 8 bytes."""


def daily_allowance(quota_bytes: int | None) -> int:
    """Return the bytes of metadata that a confined client with this quota may add to a replica in a day."""
    if quota_bytes is None:
        return ALLOWANCE_WITHOUT_QUOTA
    return max(quota_bytes // _QUOTA_DIVISOR, ALLOWANCE_MIN)


def cost_of(own: Sequence[ReplicaHistory], views: Mapping[int, Overlay]) -> tuple[int, int]:
    """Return the bytes to charge for an update, and the bytes by which it grows the data at rest.

    Both are negative if it frees enough.  All rows count, except for some that every update needs.
    """
    charge = growth = _OBJECT_BYTES * own.count(ZERO_HISTORY)
    for view in views.values():
        changes = view.settle()
        added = 0
        freed = 0
        replies = 0  # The growth of the duplicate-request cache.
        for at in range(0, len(changes), 3):  # Each change is a key, its old value and its new value.
            key = changes[at] or b""
            old = _size(key, changes[at + 1])
            new = _size(key, changes[at + 2])
            growth += new - old
            if key.startswith(ENTRIES):
                replies += new - old
            elif not _is_free(key):
                added = added + new
                freed = freed + old
        is_removed = FINAL_KEY in view.writes
        cached = 0
        if replies or is_removed:
            cached = sum([_size(key, row) for key, row in view.scan(ENTRIES, AFTER_ENTRIES)])
        # The cache is charged only for its size beyond a free amount.
        cache_charge = max(cached, _FREE_REPLY_BYTES) - max(cached - replies, _FREE_REPLY_BYTES)
        charge += added - freed + cache_charge
        large = max(0, freed - _REFUNDED_BYTES)  # These freed bytes are refunded only in part.
        if is_removed:  # The remaining rows stay until the object is reaped, so 1/8 of their charge stays too.
            rest = _OBJECT_BYTES + sum([_size(key, row) for key, row in view.scan() if not _is_free(key)])
            charge += large // 8 - (rest - min(cached, _FREE_REPLY_BYTES)) * 7 // 8
            growth -= rest
        else:
            charge += large // 2
    return charge, growth


def _size(key: bytes, row: bytes | None) -> int:
    return 0 if row is None else _ROW_BYTES + len(key) + len(row)


def _is_free(key: bytes) -> bool:
    """Return whether a row is never charged.  Such rows are small, and an object has only a few for each client."""
    return key == MARK_KEY or key.startswith(HORIZONS)


def _is_essential(views: Mapping[int, Overlay], charge: int) -> bool:
    """Return whether an update is accepted at any level: it is small, and adds no objects and no rows on balance.

    Rows whose keys start with NUL are left out.  They serve locks, leases and retries, and each object bounds them.
    """
    rows = 0
    most = _SMALL_BYTES * len(views)
    for view in views.values():
        changes = view.settle()
        for at in range(0, len(changes), 3):
            if changes[at] == _ATTRIBUTES_KEY:
                most += _ATTRIBUTES_COPIES * len(changes[at + 1] or b"")
            if not (changes[at] or b"").startswith(b"\x00"):
                # This adds 1 for a new row, and -1 for a deleted one.
                rows += int(changes[at + 1] is None) - int(changes[at + 2] is None)
    return rows <= 0 and charge <= most and not any(map(_is_new, views.values()))


def _is_new(view: Overlay) -> bool:
    return TYPE_KEY in view.writes or view.get(TYPE_KEY) is None


class _Account:
    """One volume's bucket level at the wall-clock time ``at_ns``, and the net total that was ever added to it."""

    __slots__ = ("allowance", "at_ns", "level", "total", "uncharged")

    def __init__(self, note: bytes) -> None:
        stored = _ACCOUNT.unpack_from(note) if len(note) >= _ACCOUNT.size else (0.0, 0, 0, 0.0)
        self.level: float = stored[0]
        self.at_ns: int = stored[1]
        self.total: int = stored[2]
        self.uncharged: float = stored[3]
        """Bytes that this replica has fetched from its peers for the volume's clients.  They drain like the level."""
        self.allowance = int.from_bytes(note[_ACCOUNT.size :], "big")
        """The allowance at ``at_ns``, or 0 if it is unknown."""


class GrowthLimit:
    """The accounts of the volumes at one replica.  They are stored with each checkpoint."""

    def __init__(self, store: StoreView, rights: Mapping[int, Rights]) -> None:
        self._store = store
        self._rights = rights
        self._accounts: dict[int, _Account] = {}
        self._pending: BoundedDict[LogicalTimestamp, tuple[int, int, int]] = BoundedDict(_PENDING_MAX)
        """Map from a version to the refund that is due once it is established: (volume, charge, growth)."""
        self.clients: Final[dict[int, list[int]]] = {}
        """Map from a volume to the clients that are confined to it."""
        self.exhausted: Final[set[int]] = set()
        """Clients whose volumes have used up their allowance."""
        self.changed: Final[set[int]] = set()
        """Clients that have entered or left ``exhausted``.  The driver notifies them and empties this set."""
        self._list_clients()

    def admits(
        self, client: int, record: Candidate, own: Sequence[ReplicaHistory], views: Mapping[int, Overlay], wall_ns: int
    ) -> bool:
        """Charge for a confined client's update, or return False if its volume is too far over the limit.

        A refund waits until another update builds on this one.  Otherwise a client could collect it again and again,
        by sending a removal to too few replicas for it to take effect.
        """
        volume = self._rights[client].volume
        if client not in self.clients.get(volume, []):
            self._list_clients()
        self._pay_refunds(record, wall_ns)
        charge, growth = cost_of(own, views)
        is_over = self._drained(volume, wall_ns).level > 2 * self._allowance(volume)
        if is_over and not _is_essential(views, charge):
            return False
        self._charge(volume, max(charge, 0), max(growth, 0), wall_ns)
        if min(charge, growth) < 0:
            self._pending.put(record.lt, (volume, min(charge, 0), min(growth, 0)))
        return True

    def refund(self, record: Candidate, views: Mapping[int, Overlay], volumes: Mapping[int, int], wall_ns: int) -> None:
        """Refund what an unconfined client's update frees.  ``volumes`` maps each of its objects to their volume.

        This does not wait, since such a client could fill the disks anyway.
        """
        self._pay_refunds(record, wall_ns)
        for volume in {volume for volume in volumes.values() if volume in self.clients}:
            charge, growth = cost_of([], {obj: view for obj, view in views.items() if volumes[obj] == volume})
            self._charge(volume, min(charge, 0), min(growth, 0), wall_ns)

    def fetched(self, asker: int, rows: int, size: int, wall_ns: int) -> None:
        """Withhold refunds for rows that a client's request made this replica fetch, and that were never charged here.

        Otherwise a client could empty its bucket by adding rows at only the other replicas, and then removing them at
        every replica.
        Charging for them instead would stop a correct client whenever a spare server takes over its objects.
        """
        if rows and self._is_confined(asker):
            self._drained(self._rights[asker].volume, wall_ns).uncharged += size + rows * _ROW_BYTES

    def refresh(self, wall_ns: int) -> None:
        """Apply the time that has passed, and any change of rights or quotas."""
        self._list_clients()
        for volume in self.clients:
            self._drained(volume, wall_ns)
        for client in {*self._rights, *self.exhausted}:
            self._classify(client)

    def report(self) -> list[tuple[int, int, int, int]]:
        """Return each confined client with its volume's bucket level, daily allowance and net total, in bytes."""
        accounts = [(client, self._account_of(client)) for client in sorted(self._rights)]
        return [(client, int(one.level), one.allowance, one.total) for client, one in accounts if one is not None]

    def _is_confined(self, client: int) -> bool:
        return client in self._rights and self._rights[client].volume != 0

    def _account_of(self, client: int) -> _Account | None:
        if not self._is_confined(client):
            return None
        return self._accounts.get(self._rights[client].volume)

    def _list_clients(self) -> None:
        self.clients.clear()
        for client in filter(self._is_confined, self._rights):
            self.clients.setdefault(self._rights[client].volume, []).append(client)

    def _allowance(self, volume: int) -> int:
        """Return the allowance that follows from the largest quota among a volume's clients."""
        quotas = [self._rights[client].quota_bytes for client in self.clients.get(volume, []) if client in self._rights]
        return daily_allowance(max([quota for quota in quotas if quota is not None], default=None))

    def _load(self, volume: int) -> _Account:
        """Return a volume's stored account, or else the sum of its clients' accounts."""
        account = _Account(self._store.note(_NOTE % volume))
        for client in [] if account.allowance else self.clients.get(volume, []):
            old = _Account(self._store.note(_CLIENT_NOTE % client))
            account.level = account.level + old.level
            account.total = account.total + old.total
            account.at_ns = max(account.at_ns, old.at_ns)
            account.uncharged = max(account.uncharged, old.uncharged)
        return account

    def _drained(self, volume: int, wall_ns: int) -> _Account:
        """Return a volume's account as of now."""
        account = self._accounts.get(volume)
        allowance = self._allowance(volume)
        if account is None:
            account = self._accounts[volume] = self._load(volume)
        if not 0 < account.allowance <= allowance:
            account.level = min(account.level, _LOWERED_LEVEL * allowance)
        drained = max(0, wall_ns - account.at_ns) / _DAY_NS * allowance
        account.level = max(0.0, account.level - drained)
        account.at_ns = wall_ns
        account.allowance = allowance
        account.uncharged = max(0.0, account.uncharged - drained)
        return account

    def _pay_refunds(self, record: Candidate, wall_ns: int) -> None:
        for version in record.lt_co:
            refund = self._pending.pop(version, None)
            if refund is not None:
                self._charge(refund[0], refund[1], refund[2], wall_ns)

    def _charge(self, volume: int, charge: int, growth: int, wall_ns: int) -> None:
        account = self._drained(volume, wall_ns)
        withheld = min(account.uncharged, float(max(0, -charge)))
        account.uncharged -= withheld
        account.level = max(0.0, account.level + charge + withheld)
        account.total = max(0, account.total + growth)
        note = _ACCOUNT.pack(account.level, wall_ns, account.total, account.uncharged)
        self._store.set_note(_NOTE % volume, note + account.allowance.to_bytes(8, "big"), can_wait=True)
        for client in self.clients.get(volume, []):
            self._classify(client)

    def _classify(self, client: int) -> None:
        account = self._account_of(client)
        is_exhausted = account is not None and account.level > account.allowance
        if is_exhausted != (client in self.exhausted):
            self.exhausted.symmetric_difference_update([client])
            self.changed.add(client)
