"""The store's middle layer: prune surplus versions, compact idle objects, and replace removed objects by tombstones.

Safety needs only the versions in an object's history.  Older ones are kept for speed: with them, a peer that has missed
a few updates fetches their difference, and without them it fetches the whole object.  Any client can make versions, so
their number and size are limited:

    the object is                  it keeps, besides its history's versions
    in use                         ``versions_kept_per_object``, and ``BYTES_PER_KEPT`` for each of them
    large, and in use              ``versions_kept_for_others``, within the same bytes, if the cache has space
    idle and small                 none; it is compressed into one row if it fits (:mod:`idle_compression`)
    idle and large                 ``_OLD_BYTES_WHEN_IDLE`` of the latest superseded ones
    removed                        nothing but a tombstone, once it is reaped

While a peer fetches a version in several chunks, :mod:`versions` raises the first limit for all objects.  The limits on
bytes apply only to *superseded* versions, those older than the history's base.

The oldest versions go first.  A version is stored as its changes against its parent, so it cannot just be deleted:
``_drop`` folds its changes into those of its children.  Two more versions are spared when one has just been added: that
one, and its parent.  The history does not name them yet, but it is about to.

Pruning has no entry in the log.  It happens inside the logged calls, and happens again when those are replayed after a
crash.  If replay pruned a version that the first run kept, a later call that builds on it would fail.  So pruning must
depend only on the rows and the log, and never on the time or on what is cached.  There are two exceptions:

- Whether an object counts as large does depend on the cache.  So once one has kept extra versions (``_keeps_extra``),
  the log tells replay to prune nothing until its end.
- Compacting an idle object (letting it *rest*) depends on the time.  So it takes effect only at a checkpoint, and only
  for an object that the log does not mention.  Any use of the object before then cancels it.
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
        self._key_ranges = KeyRanges(rows)
        self._counts = read_object_counts(rows)
        """Object counts of the stored rows, plus the tombstones that are not yet written."""

    # ---- Pruning surplus versions

    def _kept_for(self, cached: CachedObject) -> int:
        """Return how many versions an object may keep besides those in its history.

        A large one keeps more, unless they would crowd the cache or take twice the bytes allowed for old versions.
        """
        if self._kept_if_large <= self._kept_max or not self._has_space_for_extra(cached):
            return self._kept_max
        if cached.is_large is None:
            self._measure(cached)
        if not cached.is_large:
            return self._kept_max
        self._keeps_extra = True
        return self._kept_if_large

    def _has_space_for_extra(self, cached: CachedObject) -> bool:
        return self._cached <= self._cached_max and cached.tree.size <= 2 * self._kept_max * BYTES_PER_KEPT

    def _measure(self, cached: CachedObject) -> None:
        """Find out whether an object is large.  It then counts as large for as long as it is cached."""
        cached.is_large = cached.is_large or self._outgrows(cached, LARGE_BYTES)
        cached.unmeasured = 0

    def _outgrows(self, cached: CachedObject, size: int) -> bool:
        """Return whether the head's state has more than ``size`` bytes, without reading much more than that."""
        for key, value in self._open(cached, cached.head.lt).scan():
            size -= len(key) + len(value)
            if size < 0:
                return True
        return False

    def _prune(self, cached: CachedObject) -> None:
        """Drop the versions that exceed the limits on their number and their size."""
        if len(cached.tree.held) - cached.recorded > self._kept_max:
            self._prune_by_count(cached)
        if cached.tree.size > self._kept_max * BYTES_PER_KEPT:
            self._prune_by_size(cached, self._kept_max * BYTES_PER_KEPT)

    def _prune_by_count(self, cached: CachedObject, spared: Version | None = None) -> None:
        """Drop the oldest versions that the history does not need until the limit is met.  ``spared`` stays."""
        held = cached.tree.held
        safe = _NONE if spared is None else _needed_soon(spared, cached.history)
        excess = len(held) - cached.recorded - len(safe) - self._kept_for(cached)
        if excess <= 0:
            return
        # Usual case: each update pushes out the oldest version.  Being older than the base, it is not in the history.
        if excess == 1 and not cached.apart and held[0] < cached.history.base.src and held[0] not in safe:
            self._drop(cached, cached.tree.versions[held[0]])
            return
        needed = _needed_by(cached.history) | safe
        versions = cached.tree.versions
        spare = [versions[lt] for lt in held if lt not in needed]
        if cached.apart:  # A separately fetched large state is dropped only as a whole.
            spare = [version for version in spare if version.top() is cached.tree.root]
        for version in spare[:excess]:
            self._drop(cached, version)

    def _drop(self, cached: CachedObject, version: Version) -> None:
        """Remove a version from the object's version tree.  It must not be the current one (the head).

        Its children are attached to its parent.  If it is the root, the child that leads to the head becomes the root,
        and adopts the other children.
        """
        tree = cached.tree
        children = version.children
        parent = version.parent
        if parent is None and len(children) == 1:  # Usual case: a root with one child.
            heir = children[0]
            tree.shift_root(heir)
            self._strip_changes(cached, heir)
        else:
            # Each child gets a new parent, and ``path_changes`` lead from that to the version that is dropped.
            path_changes: Changes = {}
            if parent is None:
                parent = next(heir for heir in cached.head.ancestry() if heir.parent is version)
                children = tuple(child for child in children if child is not parent)
                path_changes = inverse(self._changes_of(cached, parent))
                tree.move(parent, None)
                self._strip_changes(cached, parent)
            elif children:
                path_changes = self._changes_of(cached, version)
            cached.added = None  # The last added version may get another parent, which invalidates ``redo``.
            for child in children:
                answer = self._answer_of(cached, child)
                changes = compose(path_changes, self._changes_of(cached, child))
                tree.move(child, parent)
                self._unwritten_rows += cached.record(child, parent.wire, answer, flattened(changes))
                self._unwritten_rows += (size_of(changes) + len(answer)) // UNLOGGED_BYTES
            tree.remove(version)
        self._cached -= 1
        self._unwritten_rows += cached.forget(version)

    def _strip_changes(self, cached: CachedObject, root: Version) -> None:
        """Strip large changes from the record of a version that has become the root, since it has no parent now."""
        if root.heavy:
            answer = self._answer_of(cached, root)
            self._unwritten_rows += cached.record(root, root.wire, answer, NO_CHANGES) + len(answer) // UNLOGGED_BYTES

    def _prune_by_size(self, cached: CachedObject, size: int) -> None:
        """Drop the oldest superseded versions until those outside the history take at most ``size`` bytes."""
        tree = cached.tree
        base = cached.history.base.src
        needed = {cached.head, tree.versions[base]}
        for lt in tree.held[: bisect_left(tree.held, base)]:
            if tree.size - sum([version.size for version in needed]) <= size:
                return
            version = tree.versions[lt]
            if version not in needed and (not cached.apart or version.top() is tree.root):
                self._drop(cached, version)

    def _is_needed(self, cached: CachedObject, base_range: BaseRange) -> bool:
        """Return whether a version in the object's history descends from the full state stored in ``base_range``."""
        versions = cached.tree.versions
        return any(
            versions[record.src].top() is base_range.root for record in (cached.history.base, cached.history.head)
        )

    def _drop_base_range(self, cached: CachedObject, base_range: BaseRange) -> None:
        """Drop one of the object's additional full states (``base_range``), with all versions that are based on it."""
        tree = cached.tree
        gone = [version for version in tree.versions.values() if version.top() is base_range.root]
        for version in gone:
            del tree.versions[version.lt]
            self._unwritten_rows += cached.forget(version)
        tree.held = sorted(tree.versions)
        cached.apart = tuple([other for other in cached.apart if other is not base_range])
        self._cached -= len(gone)
        self._key_ranges.give_up(base_range.prefix)

    # ---- Compacting idle objects

    def _rest(self, cached: CachedObject) -> list[Row]:
        """Prune and compact an object that has no unwritten changes, evict it, and return the rows to write."""
        waiting = self._unwritten_rows  # The rows that pruning counts below are among those returned.
        for base_range in cached.apart:
            if not self._is_needed(cached, base_range):
                self._drop_base_range(cached, base_range)
        # A peer fetches a state of one chunk in one round trip anyway, so only larger ones keep old versions.
        large_bytes = max(PLAIN_BYTES_MAX, self._limits.sync_chunk_bytes)
        state, size = self._read_state(cached, large_bytes)
        is_large = size > large_bytes
        has_special_rows = len(cached.apart) > 0 or cached.moved or cached.obj in self._genesis_objects
        row = None
        if size <= PLAIN_BYTES_MAX and not has_special_rows:
            row = self._compress(cached, state)
        rows: list[Row] = []
        if row is None:
            self._trim(cached, _OLD_BYTES_WHEN_IDLE if is_large else 0)
            root = cached.tree.root
            if root.size:
                cached.record(root, root.wire, self._answer_of(cached, root), NO_CHANGES)
            cached.take_rows(rows, rows, rows, AT_REST)
        else:
            rows += [(key_of(PACKED, cached.obj), row), (cached.header_key, None)]
            rows += [(cached.prefix + key, None) for key in state]
            rows += [(cached.record_prefix + v.wire, None) for v in cached.tree.versions.values() if v.stored]
        self._evict(cached.obj)
        self._unwritten_rows = waiting + len(rows)
        return rows

    def _read_state(self, cached: CachedObject, most: int) -> tuple[dict[bytes, bytes], int]:
        """Return the stored state of the head and its size, stopping early once the size exceeds ``most``."""
        state: dict[bytes, bytes] = {}
        size = 0
        for key, value in self._rows.scan(cached.prefix, end_of(cached.prefix)):
            state[key[ID_END:]] = value
            size += len(key) - ID_END + len(value)
            if size > most:
                break
        return state, size

    def _trim(self, cached: CachedObject, size: int) -> None:
        """Drop the versions outside the history, except up to ``size`` bytes of the latest superseded ones.

        Versions whose state is stored apart from the object's main rows are kept too.
        """
        tree = cached.tree
        needed = _needed_by(cached.history)
        base = cached.history.base.src
        # A version after the base that is not in the history has lost, or was never accepted here.
        unwanted = [tree.versions[lt] for lt in tree.held if lt not in needed and (lt > base or not size)]
        for version in unwanted:
            if not cached.apart or version.top() is tree.root:
                self._drop(cached, version)
        if size:
            self._prune_by_size(cached, size)

    def _compress(self, cached: CachedObject, state: dict[bytes, bytes]) -> bytes | None:
        """Return the object compressed into a single row, or None if it does not fit."""
        head = cached.head
        base = self._find(cached, cached.history.base.src)
        back: dict[bytes, bytes | None] = {}
        if base.lt != ZERO_TIMESTAMP:
            back = {key: after for key, (_, after) in self._changes(cached, head, base).items()}
        answers = [
            b"" if version.lt == ZERO_TIMESTAMP else self._answer_of(cached, version) for version in (head, base)
        ]
        return pack_resting(IdleObjectContents(cached.history.wire, state, back, answers))

    # ---- Damaged objects and tombstones

    def _erase(self, obj: int) -> list[Row]:
        """Return the rows that reset a damaged object.  Its keys will be used again, so none is deleted gradually."""
        # Passing ``obj`` would also discard the key ranges into which its versions are being fetched right now.
        self._key_ranges.give_up_all(_NO_OBJECT, self._rows.get(base_ranges_key(obj)))
        self._forget_object(obj)
        rows: dict[bytes, bytes | None] = dict.fromkeys(self._keys_to_delete(obj))
        for prefix in (key_of(STATE, obj), key_of(RECORDS, obj)):
            self._key_ranges.reuse(prefix)
            rows.update({key: None for key, _ in self._rows.scan(prefix, end_of(prefix))})
            rows.update(self.genesis.scan(prefix, end_of(prefix)))
        return list(rows.items())

    def _forget_object(self, obj: int) -> None:
        """Discard all that is in memory about an object, including its unwritten changes and its damage."""
        self._discard(obj)
        self._nonexistent.pop(obj, None)
        self._rested.pop(obj, None)
        self.damaged.discard(obj)
        self._unmarked = [other for other in self._unmarked if other != obj]

    def _reap(self, obj: int) -> None:
        """Discard an object from memory, and queue the rows that replace its stored data by a tombstone."""
        cached = self._known.get(obj) or self._dirty.get(obj)
        if cached is not None and (cached.apart or cached.moved):
            for prefix in (cached.prefix, *[base_range.prefix for base_range in cached.apart]):
                self._key_ranges.give_up(prefix)
        self._key_ranges.give_up_all(obj, self._rows.get(base_ranges_key(obj)))
        self._forget_object(obj)
        self._counts.tombstones += 1
        rows: list[Row] = [(key_of(REAPED, obj), b"")]
        rows += [(key, None) for key in self._keys_to_delete(obj)]
        self._reaped[obj] = rows
        self._unwritten_rows += len(rows)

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
        if packed is not None:  # A compressed object has no state or version rows.
            return keys
        for prefix in (key_of(STATE, obj), key_of(RECORDS, obj)):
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
