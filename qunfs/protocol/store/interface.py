"""The interface between a replica and its store (:class:`StoreView`), and the store's building blocks.

The bottom layer is an ordered map of bytes with a write-ahead log (:class:`Rows`), in memory or on disk.
:mod:`qunfs.protocol.store.versions` keeps all versions of all objects in it.  A method sees one version through an
:class:`Overlay`, whose writes stay private until the replica accepts the operation.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, Protocol

from mypy_extensions import mypyc_attr

from qunfs.protocol.model.change_feed_pages import ChangeLog
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.messages import Listed
from qunfs.protocol.store.lost_ranges import IdRange
from qunfs.protocol.store.row_log import RowLog

Difference = Mapping[bytes, bytes | None]
"""Map from each changed key to its new value, or to None if the key is deleted."""

Changes = dict[bytes, tuple[bytes | None, bytes | None]]
"""Map from each changed key to (old value, new value).  None means that the key is absent."""

FlatChanges = list[bytes | None]
"""The contents of ``Changes`` as one flat list: key, old value, new value, key, and so on."""

KEY_BYTES_MAX: Final = 480
"""Maximum length of a key in an object's state.

LMDB allows 511 bytes, and the store adds a prefix of 9.  NFS names have at most 255.
"""
_RECORDS_MAX: Final = 50
"""Maximum number of log records that ``MemoryRows`` accepts before it demands a checkpoint."""


class Rows(Protocol):
    """An ordered map of bytes, with a write-ahead log of records that describe pending changes to it.

    Data that has been appended or applied survives the process.  Only ``apply`` changes the map, and it supersedes all
    earlier log records.
    """

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it is absent."""

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Iterate lazily over the rows with start <= key < stop, in ascending order.

        The iterator may be abandoned early.  The map must not change while it is in use.
        """

    def append(self, record: bytes, waiting: int) -> bool:
        """Append a record to the log, or do nothing and return False if a checkpoint (``apply``) is due instead.

        ``waiting`` is the number of rows that the checkpoint would write.  Raises StorageError.
        """

    def has_space(self, size: int) -> bool:
        """Return whether there is space to apply ``size`` bytes of consecutive rows.  Raises StorageError."""

    def apply(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Atomically write rows, deleting those whose value is None, and clear the log.  Raises StorageError."""

    def recovered(self) -> Sequence[bytes]:
        """Return the log records that an earlier process appended and that were never applied."""


@mypyc_attr(allow_interpreted_subclasses=True)
class MemoryRows:
    """An in-memory implementation of :class:`Rows`.  Its contents and log can outlive a store that uses it."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self._records: list[bytes] = []

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key."""
        if key not in self._values:
            insort(self._keys, key)
        self._values[key] = value

    def delete(self, key: bytes) -> None:
        """Remove a key if present."""
        if self._values.pop(key, None) is not None:
            del self._keys[bisect_left(self._keys, key)]

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        keys = self._keys
        values = self._values
        for at in range(bisect_left(keys, start), len(keys) if stop is None else bisect_left(keys, stop)):
            yield keys[at], values[keys[at]]

    def append(self, record: bytes, waiting: int) -> bool:  # noqa: ARG002 - Any number of rows may be pending.
        if len(self._records) >= _RECORDS_MAX:
            return False
        self._records.append(record)
        return True

    def has_space(self, size: int) -> bool:  # noqa: ARG002 - The Rows interface has this parameter.
        return True

    def apply(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        for key, value in rows:
            if value is None:
                self.delete(key)
            else:
                self.put(key, value)
        self._records.clear()

    def recovered(self) -> Sequence[bytes]:
        return tuple(self._records)


NO_ROWS: Final = MemoryRows()
"""A shared empty map, for objects that have no stored rows.  It is never written to."""

_FEW_ROWS: Final = 16
"""Number of rows up to which a scan filters them all, instead of searching their sorted keys."""
_MEMO_ROWS: Final = 8
_MEMO_ROW_BYTES: Final = 128
"""Maximum size of a row in an overlay's read cache.

It is enough for the rows that every update reads and few change: an object's type and the lease that it is delegated
to.
"""


class Overlay:
    """A copy-on-write view of one version of an object's state.  Writes are visible only through this overlay.

    The ``rows`` under ``prefix`` hold a fully stored version, and ``under`` has the differences between that and the
    version to show.  ``version`` is the store's own handle for that version.  The overlay is valid until the object
    next changes in the store.

    ``keys`` is an optional cache of the sorted keys of ``under``.  It starts empty, and the overlay updates it on
    demand.  Later overlays may reuse it as long as ``under`` only gains keys.

    ``memo`` caches a few short rows, or their absence, for the next overlay.  It is valid until the stored rows change.
    """

    __slots__ = ("_keys", "_memo", "_prefix", "_read", "_rows", "_under", "version", "writes")

    def __init__(
        self,
        rows: Rows,
        prefix: bytes,
        under: Difference,
        version: object = None,
        keys: list[bytes] | None = None,
        memo: dict[bytes, bytes | None] | None = None,
    ) -> None:
        self._rows = rows
        self._prefix = prefix
        self._under = under
        self.version: Final = version
        self._keys = keys
        self._memo = memo
        self._read: dict[bytes, bytes | None] = {}
        """Cache of the values read from the stored rows, so that no key is read twice."""
        self.writes: Final[dict[bytes, bytes | None]] = {}
        """The values written through this overlay.  None marks a deleted key."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it is absent."""
        if key in self.writes:
            return self.writes[key]
        if key in self._under:
            return self._under[key]
        if key in self._read:
            return self._read[key]
        return None if self._rows is NO_ROWS else self._fetch(key)

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key.  Raises LocalError if the key is empty or too long."""
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise LocalError(f"a key of {len(key)} bytes: state keys have 1 to {KEY_BYTES_MAX}")
        self.writes[key] = value

    def delete(self, key: bytes) -> None:
        """Remove a key if present."""
        self.writes[key] = None

    def scan(self, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the (key, value) pairs with start <= key < stop, in ascending order, as of this call."""
        rows = self._rows
        under = self._under
        writes = self.writes
        if len(start) > KEY_BYTES_MAX:
            # The rows reject longer keys, and no valid key sorts between the two.
            start = start[:KEY_BYTES_MAX] + b"\x00"
        if rows is NO_ROWS and len(under) + len(writes) <= _FEW_ROWS:
            return self._scan_few(start, stop)
        patches = self._patches(start, stop) if under else []
        if writes:
            changed = dict(patches)
            for key, value in writes.items():
                if key >= start and (stop is None or key < stop):
                    changed[key] = value
            patches = sorted(changed.items())  # Keys are unique, so values (possibly None) are never compared.
        if rows is NO_ROWS:
            return iter([(key, value) for key, value in patches if value is not None])
        end = end_of(self._prefix) if stop is None else self._prefix + stop
        return patched(rows.scan(self._prefix + start, end), len(self._prefix), patches)

    def _scan_few(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Scan a small state that is all in memory.  Most such scans find no row or one, and so sort nothing."""
        found: list[tuple[bytes, bytes]] = []
        for key, value in ({**self._under, **self.writes} if self.writes else self._under).items():
            if value is not None and key >= start and (stop is None or key < stop):
                found.append((key, value))
        if len(found) > 1:
            found.sort()
        return iter(found)

    def changes(self) -> dict[bytes, bytes | None]:
        """Return the net difference from the version that this overlay was opened on."""
        self.settle()
        return dict(self.writes)

    def settle(self) -> FlatChanges:
        """Drop the writes that change nothing, and return the remaining changes with their old values."""
        flat: FlatChanges = []
        idle: list[bytes] = []
        under = self._under
        read = self._read
        no_rows = self._rows is NO_ROWS
        for key, value in self.writes.items():
            if key in under:
                old = under[key]
            elif key in read:
                old = read[key]
            else:
                old = None if no_rows else self._fetch(key)
            if old == value:
                idle.append(key)
            else:
                flat += (key, old, value)
        for key in idle:
            del self.writes[key]
        return flat

    def _fetch(self, key: bytes) -> bytes | None:
        memo = self._memo
        if memo is not None and key in memo:
            return memo[key]
        value = self._rows.get(self._prefix + key) if len(key) <= KEY_BYTES_MAX else None
        self._read[key] = value
        if memo is not None and len(memo) < _MEMO_ROWS and len(key) + len(value or b"") <= _MEMO_ROW_BYTES:
            memo[key] = value
        return value

    def _patches(self, start: bytes, stop: bytes | None) -> list[tuple[bytes, bytes | None]]:
        """Return the entries of ``under`` with start <= key < stop, sorted by key."""
        keys = self._keys
        under = self._under
        if keys is None:
            keys = self._keys = []
        # A dict keeps the order of insertion, so the keys that the cache lacks are the last ones of ``under``.
        if len(keys) != len(under):
            keys += islice(under, len(keys), None)
            keys.sort()
        first = bisect_left(keys, start) if start else 0
        return [(key, under[key]) for key in keys[first : len(keys) if stop is None else bisect_left(keys, stop)]]


def end_of(prefix: bytes) -> bytes:
    """Return the smallest key that sorts after every key with this prefix."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,))


def patched(
    rows: Iterator[tuple[bytes, bytes]], cut: int, patches: list[tuple[bytes, bytes | None]]
) -> Iterator[tuple[bytes, bytes]]:
    """Merge sorted ``patches`` into sorted ``rows``, after removing the first ``cut`` bytes of each row's key.

    A patch whose value is None deletes the row.
    """
    at = 0
    end = len(patches)
    for row, value in rows:
        key = row[cut:]
        while at < end and patches[at][0] < key:
            added, new = patches[at]
            at += 1
            if new is not None:
                yield added, new
        if at < end and patches[at][0] == key:
            new = patches[at][1]
            at += 1
            if new is not None:
                yield key, new
        else:
            yield key, value
    for added, new in patches[at:]:
        if new is not None:
            yield added, new


def compare(
    old: Iterable[tuple[bytes, bytes]], new: Iterable[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes | None, bytes | None]]:
    """Yield (key, old value, new value) wherever two sorted states differ, keeping one row of each in memory."""
    old_rows = iter(old)
    new_rows = iter(new)
    before = next(old_rows, None)
    after = next(new_rows, None)
    while before is not None or after is not None:
        if after is None or (before is not None and before[0] < after[0]):
            assert before is not None
            yield before[0], before[1], None
            before = next(old_rows, None)
        elif before is None or after[0] < before[0]:
            yield after[0], None, after[1]
            after = next(new_rows, None)
        else:
            if before[1] != after[1]:
                yield before[0], before[1], after[1]
            before = next(old_rows, None)
            after = next(new_rows, None)


Redo = Difference | Overlay
"""The changes from one version to the next.  An overlay opened on the first version also knows the old values."""


class PartialState:
    """A large object state that is being assembled in chunks.  It is invisible until it is complete."""

    __slots__ = ("obj", "prefix", "rows")

    def __init__(self, prefix: bytes, rows: dict[bytes, bytes | None], obj: int = 0) -> None:
        self.obj: Final = obj
        self.prefix: Final = prefix
        self.rows: Final = rows
        """The rows that have been added but not yet written."""


class StoreView(Protocol):
    """The interface of a replica's store, which holds the histories and versions of all its objects.

    A modifying method has changed nothing if it raises VersionMissing or LocalError.  After a StorageError the store
    must not be used any more.
    """

    def history(self, obj: int) -> ReplicaHistory:
        """Return the object's history, or ZERO_HISTORY if no record was ever accepted on it."""

    def has_version(self, obj: int, lt: LogicalTimestamp) -> bool:
        """Return whether the store holds a version.  It always holds ZERO_TIMESTAMP."""

    def kept(self, obj: int) -> list[LogicalTimestamp]:
        """Return the stored versions: the current one first, then the others from the newest down to ZERO_TIMESTAMP."""

    def open(self, obj: int, lt: LogicalTimestamp) -> Overlay:
        """Return a writable overlay on a version's state.  Raises VersionMissing."""

    def answer(self, obj: int, lt: LogicalTimestamp) -> bytes | None:
        """Return the answer of the update that created a version, or None for a missing version or ZERO_TIMESTAMP."""

    def add_version(self, obj: int, lt: LogicalTimestamp, parent: LogicalTimestamp, redo: Redo, answer: bytes) -> None:
        """Add a version whose state is that of ``parent`` changed by ``redo``.  Do nothing if the version exists.

        If ``redo`` is an overlay, its writes are the changes, and it must not be written to afterwards.  Raises
        VersionMissing if the store does not hold the parent.
        """

    def outgrows(self, obj: int, size: int) -> bool:
        """Return whether the state of the object's current version is larger than ``size`` bytes."""

    def has_space(self, size: int) -> bool:
        """Return whether there is space for another ``size`` bytes of a version that is being built."""

    def build(self, obj: int) -> PartialState:
        """Start building a version that is too large to add at once.  It starts as the object's initial state."""

    def extend(self, building: PartialState, rows: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Add rows to a version that is being built.  They stay invisible until :meth:`add_built`."""

    def give_up(self, building: PartialState) -> None:
        """Discard a version that was being built."""

    def add_built(self, obj: int, lt: LogicalTimestamp, building: PartialState, answer: bytes) -> None:
        """Add a completely built state as version ``lt``, or discard it if that version already exists."""

    def set_history(self, obj: int, history: ReplicaHistory) -> None:
        """Replace the object's history, make its newest version the current one, and prune surplus versions.

        Raises VersionMissing if the store does not hold the version of one of its records.
        """

    def difference(
        self, obj: int, base: LogicalTimestamp, target: LogicalTimestamp, after: bytes, limit_bytes: int
    ) -> tuple[list[tuple[bytes, bytes | None]], bool]:
        """Return the next chunk of the sorted difference between two versions, and whether more follows.

        The chunk starts after the key ``after``, and ends with the first entry that brings it to ``limit_bytes``.
        Every replica that holds both versions therefore cuts it at the same key.  Raises VersionMissing.
        """

    def list_objects(self, after: int, most: int) -> tuple[list[Listed], bool]:
        """List up to ``most`` objects with ids above ``after``, and return whether more follow.

        Objects that are untouched since the cluster was created are not listed.
        """

    def histories(self, after: int, most: int) -> tuple[list[tuple[int, bytes]], bool]:
        """Return up to ``most`` (id, serialized history) pairs with ids above ``after``, and whether more follow.

        The history of a damaged object is empty, and that of a reaped object is TOMBSTONE.
        """

    def unreaped_histories(self, after: int, most: int) -> tuple[list[tuple[int, bytes]], bool]:
        """Like :meth:`histories`, but skip the stored tombstones."""

    def row_log(self) -> RowLog:
        """Return the log of the changed rows of large objects."""

    def change_log(self) -> ChangeLog:
        """Return the log of the objects whose history has changed or that were replaced by tombstones."""

    def ended(self, after: int, most: int) -> tuple[list[tuple[int, int]], bool]:
        """Return up to ``most`` (id, removal time) pairs with ids above ``after``, and whether more follow.

        Only removed objects are listed: those whose head has the row FINAL_KEY.
        """

    def reap(self, obj: int) -> None:
        """Replace all data of an object by a tombstone.  Any later use of the object raises ObjectReaped."""

    def damaged_objects(self) -> list[int]:
        """Return the objects that are out of service because their stored data is damaged."""

    def lost_ranges(self) -> list[IdRange]:
        """Return, in ascending order, the ranges of ids in which objects may have been lost without a trace."""

    def is_unknown(self, obj: int) -> bool:
        """Return whether an object is in a lost range and has no rows.  Using it then raises ObjectDamaged."""

    def forget_lost_ranges(self) -> None:
        """Let the unknown objects be in their initial state.  This becomes durable with the next commit."""

    def erase_damaged(self, objects: Iterable[int]) -> None:
        """Return these damaged objects to their initial state, and make all changes durable at once."""

    def rest(self, objects: Iterable[int]) -> None:
        """Prune the objects to little more than their histories need, compact them, and make all changes durable."""

    def object_counts(self) -> dict[str, int]:
        """Return the counts ``live_objects``, ``dead_objects``, ``tombstones`` and ``resting_objects``.

        Dead objects are removed but not yet reaped.  Resting objects are compacted, and may be live or dead.
        """

    def take_over(self, obj: int, history: ReplicaHistory) -> None:
        """Set the history of an object that this replica is rebuilding after data loss; see :meth:`set_history`."""

    def note(self, name: bytes) -> bytes:
        """Return the replica's own metadata value stored under ``name``, or empty bytes if none was set."""

    def set_note(self, name: bytes, value: bytes, can_wait: bool = False) -> None:
        """Store a metadata value under ``name``.

        It becomes durable with the next commit.  With ``can_wait``, it need not be durable until the commit after
        :meth:`write_notes`.
        """

    def write_notes(self) -> None:
        """Make the next commit include the values that were set with ``can_wait``."""

    def commit(self) -> None:
        """Make all changes so far durable.  Raises StorageError."""
