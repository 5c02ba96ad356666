"""The store's middle layer: prune surplus versions, compact idle objects, and replace removed objects by tombstones.

Surplus versions are pruned during logged calls, so pruning must depend only on the rows and the log.  The extra
versions of large objects are the exception: once one is kept, the log tells replay to prune nothing.  Compacting an
idle object (letting it *rest*) is not logged.  It takes effect at a checkpoint, and only for objects that the log does
not mention.
"""

from bisect import bisect_left
from itertools import islice
from typing import Final

from mypy_extensions import mypyc_attr

from qunfs.protocol.model.history import (
    ZERO_TIMESTAMP,
    LogicalTimestamp,
    ReplicaHistory,
)
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.store.cached_object import CachedObject
from qunfs.protocol.store.idle_compression import PLAIN_BYTES_MAX, IdleObjectContents, pack_resting
from qunfs.protocol.store.interface import (
    Changes,
    FlatChanges,
    Rows,
    end_of,
)
from qunfs.protocol.store.large_states import (
    BaseRange,
    KeyRanges,
    Row,
    base_ranges_key,
)
from qunfs.protocol.store.layout import (
    AT_REST,
    DAMAGED,
    ENDED,
    HEADER,
    ID_END,
    PACKED,
    REAPED,
    RECORDS,
    STATE,
    key_of,
)
from qunfs.protocol.store.object_cache import UNLOGGED_BYTES, Genesis, ObjectCache, size_of
from qunfs.protocol.store.object_counts import read_object_counts
from qunfs.protocol.store.version_tree import (
    Version,
    compose,
    flattened,
    inverse,
)

NO_CHANGES: Final[FlatChanges] = []
BYTES_PER_KEPT: Final = 32 * 1024
"""Byte budget for an object's superseded versions, per version that may be kept.  Log replay depends on it."""
LARGE_BYTES: Final = 64 * 1024
"""Size of a state above which its object keeps more versions, so that a lagging replica need not fetch all of it."""
_OLD_BYTES_WHEN_IDLE: Final = 64 * 1024
"""Bytes of old versions that a large idle object keeps, so that a slightly lagging replica need not fetch all of it."""
_REMOVED_AT_ONCE: Final = 64
"""Number of state or version rows from which a reaped object's rows are deleted gradually, over several checkpoints."""
_NO_OBJECT: Final = -1
_NONE: Final[set[LogicalTimestamp]] = set()


@mypyc_attr(allow_interpreted_subclasses=True)
class PruningObjectCache(ObjectCache):
    """The object cache, extended with pruning of versions, compaction and tombstones."""

    def __init__(self, rows: Rows, genesis: Genesis, limits: Limits, cached_versions: int) -> None:
        super().__init__(rows, genesis, cached_versions)
        self._limits = limits
        self._kept_max = limits.versions_kept_per_object
        self._kept_if_large = limits.versions_kept_for_others
        self._keeps_extra = False
        """True if an object has kept more than ``_kept_max`` versions in a call since the last checkpoint."""
        self._bytes_per_kept = BYTES_PER_KEPT
        self._key_ranges = KeyRanges(rows)
        self._counts = read_object_counts(rows)
        """Object counts of the stored rows, plus the tombstones that are not yet written."""

    # ---- Pruning surplus versions

    def _kept_for(self, known: CachedObject) -> int:
        """Return how many versions an object may keep besides those in its history.

        A large one keeps more, unless they would crowd the cache or take twice the bytes allowed for old versions.
        """
        if self._kept_if_large <= self._kept_max or not self._has_space_for_extra(known):
            return self._kept_max
        if known.is_large is None:
            self._measure(known)
        if not known.is_large:
            return self._kept_max
        self._keeps_extra = True
        return self._kept_if_large

    def _has_space_for_extra(self, known: CachedObject) -> bool:
        return self._cached <= self._cached_max and known.tree.size <= 2 * self._kept_max * self._bytes_per_kept

    def _measure(self, known: CachedObject) -> None:
        """Find out whether an object is large.  It then counts as large for as long as it is cached."""
        known.is_large = known.is_large or self._outgrows(known, LARGE_BYTES)
        known.unmeasured = 0

    def _outgrows(self, known: CachedObject, size: int) -> bool:
        for key, value in self._open(known, known.head.lt).scan():
            size -= len(key) + len(value)
            if size < 0:
                return True
        return False

    def _prune(self, known: CachedObject) -> None:
        """Drop the versions that exceed the limits on their number and their size."""
        if len(known.tree.held) - known.recorded > self._kept_max:
            self._collect(known)
        if known.tree.size > self._kept_max * self._bytes_per_kept:
            self._collect_old(known, self._kept_max * self._bytes_per_kept)

    def _collect(self, known: CachedObject, spared: Version | None = None) -> None:
        """Drop the oldest versions that the history does not need until the limit is met.  ``spared`` stays."""
        held = known.tree.held
        safe = _NONE if spared is None else _needed_soon(spared, known.history)
        excess = len(held) - known.recorded - len(safe) - self._kept_for(known)
        if excess <= 0:
            return
        if excess == 1 and not known.apart and held[0] < known.history.base.src and held[0] not in safe:
            self._drop(known, known.tree.versions[held[0]])
            return
        needed = _needed_by(known.history) | safe
        versions = known.tree.versions
        spare = [versions[lt] for lt in held if lt not in needed]
        if known.apart:  # A separately fetched large state is dropped only as a whole.
            spare = [version for version in spare if version.top() is known.tree.root]
        for version in spare[:excess]:
            self._drop(known, version)

    def _drop(self, known: CachedObject, version: Version) -> None:
        """Remove a version from the object's version tree.  It must not be the current one (the head).

        Its children are attached to its parent.  If it is the root, the child that leads to the head becomes the root,
        and adopts the other children.
        """
        tree = known.tree
        children = version.children
        parent = version.parent
        if parent is None and len(children) == 1:  # Usual case: a root with one child.
            heir = children[0]
            tree.shift_root(heir)
            self._strip_changes(known, heir)
        else:
            path_changes: Changes = {}
            if parent is None:
                parent = next(heir for heir in known.head.ancestry() if heir.parent is version)
                children = tuple(child for child in children if child is not parent)
                path_changes = inverse(self._changes_of(known, parent))
                tree.move(parent, None)
                self._strip_changes(known, parent)
            elif children:
                path_changes = self._changes_of(known, version)
            known.added = None  # The last added version may get another parent, which invalidates ``redo``.
            for child in children:
                answer = self._answer_of(known, child)
                changes = compose(path_changes, self._changes_of(known, child))
                tree.move(child, parent)
                self._waiting += known.record(child, parent.wire, answer, flattened(changes))
                self._waiting += (size_of(changes) + len(answer)) // UNLOGGED_BYTES
            tree.remove(version)
        self._cached -= 1
        self._waiting += known.forget(version)

    def _strip_changes(self, known: CachedObject, root: Version) -> None:
        """Strip large changes from the record of a version that has become the root, since it has no parent now."""
        if root.heavy:
            answer = self._answer_of(known, root)
            self._waiting += known.record(root, root.wire, answer, NO_CHANGES) + len(answer) // UNLOGGED_BYTES

    def _collect_old(self, known: CachedObject, size: int) -> None:
        """Drop the oldest superseded versions until those outside the history take at most ``size`` bytes."""
        tree = known.tree
        base = known.history.base.src
        needed = {known.head, tree.versions[base]}
        for lt in tree.held[: bisect_left(tree.held, base)]:
            if tree.size - sum([version.size for version in needed]) <= size:
                return
            version = tree.versions[lt]
            if version not in needed and (not known.apart or version.top() is tree.root):
                self._drop(known, version)

    def _is_needed(self, known: CachedObject, base_range: BaseRange) -> bool:
        """Return whether a version in the object's history descends from the full state stored in ``base_range``."""
        versions = known.tree.versions
        return any(versions[record.src].top() is base_range.root for record in (known.history.base, known.history.head))

    def _leave(self, known: CachedObject, base_range: BaseRange) -> None:
        """Drop one of the object's additional full states (``base_range``), with all versions that are based on it."""
        tree = known.tree
        gone = [version for version in tree.versions.values() if version.top() is base_range.root]
        for version in gone:
            del tree.versions[version.lt]
            self._waiting += known.forget(version)
        tree.held = sorted(tree.versions)
        known.apart = tuple([other for other in known.apart if other is not base_range])
        self._cached -= len(gone)
        self._key_ranges.give_up(base_range.prefix)

    # ---- Compacting idle objects

    def _rest(self, known: CachedObject) -> list[Row]:
        """Prune and compact an object that has no unwritten changes, evict it, and return the rows to write."""
        waiting = self._waiting
        for base_range in known.apart:
            if not self._is_needed(known, base_range):
                self._leave(known, base_range)
        state, size = self._read_state(known, max(PLAIN_BYTES_MAX, self._limits.sync_chunk_bytes))
        is_large = size > max(PLAIN_BYTES_MAX, self._limits.sync_chunk_bytes)
        row = None
        if size <= PLAIN_BYTES_MAX and not (known.apart or known.moved or known.obj in self._genesis_objects):
            row = self._compress(known, state)
        rows: list[Row] = []
        if row is None:
            self._trim(known, _OLD_BYTES_WHEN_IDLE if is_large else 0)
            root = known.tree.root
            if root.size:
                known.record(root, root.wire, self._answer_of(known, root), NO_CHANGES)
            known.take_rows(rows, rows, rows, AT_REST)
        else:
            rows += [(key_of(PACKED, known.obj), row), (known.header_key, None)]
            rows += [(known.prefix + key, None) for key in state]
            rows += [(known.record_prefix + v.wire, None) for v in known.tree.versions.values() if v.stored]
        self._evict(known.obj)
        self._waiting = waiting + len(rows)
        return rows

    def _read_state(self, known: CachedObject, most: int) -> tuple[dict[bytes, bytes], int]:
        """Return the stored state of the head and its size, stopping early once the size exceeds ``most``."""
        state: dict[bytes, bytes] = {}
        size = 0
        for key, value in self._rows.scan(known.prefix, end_of(known.prefix)):
            state[key[ID_END:]] = value
            size += len(key) - ID_END + len(value)
            if size > most:
                break
        return state, size

    def _trim(self, known: CachedObject, size: int) -> None:
        """Drop the versions outside the history, except up to ``size`` bytes of the latest superseded ones.

        Versions whose state is stored apart from the object's main rows are kept too.
        """
        tree = known.tree
        needed = _needed_by(known.history)
        base = known.history.base.src
        for version in [tree.versions[lt] for lt in tree.held if lt not in needed and (lt > base or not size)]:
            if not known.apart or version.top() is tree.root:
                self._drop(known, version)
        if size:
            self._collect_old(known, size)

    def _compress(self, known: CachedObject, state: dict[bytes, bytes]) -> bytes | None:
        """Return the object compressed into a single row, or None if it does not fit."""
        head = known.head
        base = self._find(known, known.history.base.src)
        back: dict[bytes, bytes | None] = {}
        if base.lt != ZERO_TIMESTAMP:
            back = {key: after for key, (_, after) in self._changes(known, head, base).items()}
        answers = [b"" if version.lt == ZERO_TIMESTAMP else self._answer_of(known, version) for version in (head, base)]
        return pack_resting(IdleObjectContents(known.history.wire, state, back, answers))

    # ---- Damaged objects and tombstones

    def _erase(self, obj: int) -> list[Row]:
        """Return the rows that reset a damaged object.  Its keys will be used again, so none is deleted gradually."""
        self._key_ranges.give_up_all(
            _NO_OBJECT, self._rows.get(base_ranges_key(obj))
        )  # Running fetches keep their areas.
        self._forget_object(obj)
        rows: dict[bytes, bytes | None] = dict.fromkeys(self._keys_to_delete(obj))
        for prefix in (key_of(STATE, obj), key_of(RECORDS, obj)):
            self._key_ranges.reuse(prefix)
            rows.update({key: None for key, _ in self._rows.scan(prefix, end_of(prefix))})
            rows.update(self.genesis.scan(prefix, end_of(prefix)))
        return list(rows.items())

    def _forget_object(self, obj: int) -> None:
        self._discard(obj)
        self._unmade.pop(obj, None)
        self._rested.pop(obj, None)
        self.damaged.discard(obj)
        self._unmarked = [other for other in self._unmarked if other != obj]

    def _reap(self, obj: int) -> None:
        """Discard an object from memory, and queue the rows that replace its stored data by a tombstone."""
        known = self._known.get(obj) or self._dirty.get(obj)
        if known is not None and (known.apart or known.moved):
            for prefix in (known.prefix, *[base_range.prefix for base_range in known.apart]):
                self._key_ranges.give_up(prefix)
        self._key_ranges.give_up_all(obj, self._rows.get(base_ranges_key(obj)))
        self._forget_object(obj)
        self._counts.tombstones += 1
        rows: list[Row] = [(key_of(REAPED, obj), b"")]
        rows += [(key, None) for key in self._keys_to_delete(obj)]
        self._reaped[obj] = rows
        self._waiting += len(rows)

    def _keys_to_delete(self, obj: int) -> list[bytes]:
        """Return the keys to delete with an object, and stop counting it.

        If the object has many state or version rows, these are scheduled for gradual deletion instead.
        """
        singles = [
            key_of(HEADER, obj),
            key_of(PACKED, obj),
            key_of(ENDED, obj),
            key_of(DAMAGED, obj),
            base_ranges_key(obj),
        ]
        values = [self._rows.get(key) for key in singles]
        header, packed, ended = values[:3]
        counts = self._counts
        counts.objects -= int(header is not None or packed is not None)
        counts.resting -= int(packed is not None or (header or b"").startswith(AT_REST))
        counts.dead -= int(ended is not None)
        keys = [key for key, value in zip(singles, values, strict=True) if value is not None]
        for prefix in (key_of(STATE, obj), key_of(RECORDS, obj)) if packed is None else ():
            stored_keys = [key for key, _ in islice(self._rows.scan(prefix, end_of(prefix)), _REMOVED_AT_ONCE)]
            if len(stored_keys) < _REMOVED_AT_ONCE:
                keys += stored_keys
            else:
                self._key_ranges.give_up(prefix)
        return keys


def _needed_by(history: ReplicaHistory) -> set[LogicalTimestamp]:
    """Return the versions that a history refers to, which must never be pruned."""
    return {record.src for record in history.records}


def _needed_soon(added: Version, history: ReplicaHistory) -> set[LogicalTimestamp]:
    """Return the versions to protect from pruning after one has been added.

    The new version is about to enter the history, and its parent may be about to become the base.
    """
    needed = {added.lt}
    if added.parent is not None and not history.holds(added.parent.lt):
        needed.add(added.parent.lt)
    return needed
