"""The store's object cache: load objects and their versions from the rows, and evict them.

This is the lowest of the store's three layers.  :mod:`version_pruning` adds pruning, and :mod:`versions` adds writing
and logging.
"""

import struct
from collections import OrderedDict, deque
from collections.abc import Mapping
from typing import Final

import msgpack
from mypy_extensions import mypyc_attr

from qunfs.protocol.model.errors import (
    MalformedMessage,
    ObjectDamaged,
    ObjectReaped,
    VersionMissing,
)
from qunfs.protocol.model.history import (
    ZERO_TIMESTAMP,
    LogicalTimestamp,
)
from qunfs.protocol.model.recent_cache import RecentCache
from qunfs.protocol.store.cached_object import IN_ONE_ROW, UNSTORED, CachedObject
from qunfs.protocol.store.interface import (
    NO_ROWS,
    Changes,
    Difference,
    MemoryRows,
    Overlay,
    Rows,
    end_of,
)
from qunfs.protocol.store.large_states import (
    Row,
)
from qunfs.protocol.store.layout import (
    DAMAGED,
    NOTE,
    STATE,
    key_of,
)
from qunfs.protocol.store.loading import are_all_plain, load
from qunfs.protocol.store.lost_ranges import LOST_RANGES, is_in, unpack_ranges
from qunfs.protocol.store.version_tree import (
    Version,
    compose_into,
    inverse,
    path,
    record_answer,
    record_changes,
)

Genesis = Mapping[int, Mapping[bytes, bytes]]
"""Map from object id to initial state, for the few objects that do not start empty."""

CACHED_VERSIONS: Final = 150_000
"""Maximum number of version tree nodes in the cache, over all objects.  They take about 50 MB."""
CACHED_OBJECTS: Final = 20_000
"""Maximum number of cached objects.  They take about 40 MB, and up to 1 KB each for their saved rows."""
PROBATION_OBJECTS: Final = 64
"""Number of objects that stay cached after their first load.  The oldest is evicted unless it is dirty.

As in the 2Q algorithm, a second load keeps it.  So a scan of all objects does not flush the cache, and frees each
object while it is still in the CPU's caches.
"""
UNLOGGED_BYTES: Final = 1024
"""Number of unlogged bytes in memory that count as one unwritten row when deciding on a checkpoint."""
_NONEXISTENT_MAX: Final = 64
"""Maximum number of cached objects that do not exist yet.  An object is looked up several times during its creation."""
_NOTHING: Final[Difference] = {}


@mypyc_attr(allow_interpreted_subclasses=True)
class ObjectCache:
    """The cache of objects in use, and the changes that await the next checkpoint."""

    def __init__(self, rows: Rows, genesis: Genesis, cached_versions: int) -> None:
        self._rows = rows
        self._all_plain = are_all_plain(rows)
        self._cached_max = cached_versions
        self._known: dict[int, CachedObject] = {}
        """Map from id to object for the main cache."""
        self._eviction_queue: OrderedDict[int, CachedObject] = OrderedDict()
        """The cached objects in eviction order.  An object that was recently used gets a second chance."""
        self._probation: deque[int] = deque()
        self._read_once: RecentCache[int, bool] = RecentCache(CACHED_OBJECTS // 2)
        """The ids that were last put on probation.  Objects that recur less often would not fit into the cache."""
        self._nonexistent: dict[int, CachedObject] = {}
        """A small separate cache of objects that were looked up but do not exist."""
        self._cached = 0
        """The weight of the main cache, counted in versions.  ``_cached_max`` is its limit."""
        self._dirty: dict[int, CachedObject] = {}
        """The objects that have unwritten changes."""
        self._reaped: dict[int, list[Row]] = {}
        """Map from each object whose tombstone is not yet written to the row changes that will write it."""
        self._rested: dict[int, list[Row]] = {}
        """Map from idle object to the row changes that compact it at the next checkpoint, unless it is used first."""
        self._unwritten_rows = 0
        """Upper bound on the number of unwritten rows, plus an allowance for other unlogged data in memory."""
        self.damaged: set[int] = {int.from_bytes(key[1:], "big") for key, _ in rows.scan(DAMAGED, end_of(DAMAGED))}
        """The objects that are out of service because their stored data is damaged."""
        self._unmarked: list[int] = []
        """The damaged objects whose damage marker is not yet written."""
        self._lost_ranges = unpack_ranges(rows.get(NOTE + LOST_RANGES) or b"")
        self.genesis = MemoryRows()
        self._genesis_objects: Final = frozenset(genesis)
        for obj, state in genesis.items():
            for key, value in state.items():
                self.genesis.put(key_of(STATE, obj) + key, value)

    def _load(self, obj: int, making: bool = False) -> CachedObject:
        """Load an object into the cache and return it.  Raises ObjectDamaged or ObjectReaped.

        An object that does not exist enters the main cache only if ``making`` says that it is about to be created.
        """
        if obj in self.damaged:
            raise ObjectDamaged(obj)
        cached = self._dirty.get(obj) or self._nonexistent.pop(obj, None) or self._read(obj)
        # Any client can query any number of nonexistent ids, so these stay out of the main cache.
        if not (making or cached.stored or cached.dirty or cached.stored_as != UNSTORED):
            if len(self._nonexistent) >= _NONEXISTENT_MAX:
                self._nonexistent.clear()
            self._nonexistent[obj] = cached
            return cached
        self._known[obj] = self._eviction_queue[obj] = cached
        self._cached += len(cached.tree.held) + cached.extra_weight
        if not making and self._read_once.get(obj) is None:
            self._put_on_probation(obj)
        self._shrink_cache(cached)
        return cached

    def _put_on_probation(self, obj: int) -> None:
        self._read_once.put(obj, True)
        self._probation.append(obj)
        if len(self._probation) > PROBATION_OBJECTS:
            oldest = self._probation.popleft()
            if oldest not in self._dirty:
                self._evict(oldest)

    def _read(self, obj: int) -> CachedObject:
        if obj in self._reaped:
            raise ObjectReaped(obj)
        # Cancel the pending compaction: it is not logged, so later calls must start from the stored rows.
        if obj in self._rested:
            self._unwritten_rows -= len(self._rested.pop(obj))
        try:
            cached = load(self._rows, obj, obj in self._genesis_objects, self._all_plain)
        except MalformedMessage as error:
            raise self._damage(obj) from error
        if self._lost_ranges and cached.stored_as == UNSTORED and is_in(self._lost_ranges, obj):
            raise ObjectDamaged(obj)  # No damage marker is stored, since a client can ask for any number of ids.
        return cached

    def _shrink_cache(self, spared: CachedObject | None) -> None:
        """Evict objects that were not opened recently, other than ``spared``, until the cache is within its limits."""
        queue = self._eviction_queue
        while len(queue) > CACHED_OBJECTS or (self._cached > self._cached_max and len(queue) > 1):
            cached = queue[next(iter(queue))]
            if cached.used or cached is spared:
                cached.used = False
                queue.move_to_end(cached.obj)
                continue
            self._evict(cached.obj)
            if cached.dirty:  # A dirty object stays in memory until the next checkpoint.
                self._unwritten_rows += len(cached.tree.held)

    def _evict(self, obj: int) -> None:
        cached = self._known.pop(obj, None)
        if cached is not None:
            del self._eviction_queue[obj]
            self._cached -= len(cached.tree.held) + cached.extra_weight
            if not cached.dirty:
                cached.tree.dissolve()

    def _discard(self, obj: int) -> None:
        """Evict an object, and discard its unwritten changes."""
        self._evict(obj)
        cached = self._dirty.pop(obj, None)
        if cached is not None:
            cached.tree.dissolve()

    def _mark_dirty(self, cached: CachedObject) -> None:
        cached.dirty = True
        self._dirty[cached.obj] = cached
        self._unwritten_rows += 1  # Count the object's header row.
        if cached.stored_as == IN_ONE_ROW:  # A compressed object has to be written out in full again.
            self._unwritten_rows += 1 + len(cached.rows) + len(cached.tree.held)

    def _damage(self, obj: int) -> ObjectDamaged:
        """Take an object out of service, discard its unwritten changes, and return the error to raise.

        If the object were loaded again, it could be in an older state than the replica has already reported.
        """
        self._discard(obj)
        self.damaged.add(obj)
        self._unmarked.append(obj)
        return ObjectDamaged(obj)

    def _open(self, cached: CachedObject, lt: LogicalTimestamp) -> Overlay:
        """Return an overlay on the state of any version of the object.  Raises VersionMissing."""
        if lt == ZERO_TIMESTAMP:
            rows: Rows = self.genesis if cached.obj in self._genesis_objects else NO_ROWS
            return Overlay(rows, key_of(STATE, cached.obj), _NOTHING, cached.tree.versions.get(lt))
        if lt == cached.head.lt:
            return self._open_head(cached)
        rows = self._rows if cached.stored else NO_ROWS
        version = self._find(cached, lt)
        base_range = cached.base_range_of(version) if cached.apart else None
        if base_range is not None:
            under = dict(base_range.rows)
            under.update(self._rows_between(cached, base_range.at, version))
            return Overlay(self._rows, base_range.prefix, under, version)
        under = dict(cached.rows)
        under.update({key: value for key, (_, value) in self._changes(cached, cached.head, version).items()})
        return Overlay(rows, cached.prefix, under, version)

    def _open_head(self, cached: CachedObject) -> Overlay:
        """Return an overlay on the current version, which reads as few stored rows as possible."""
        if not cached.stored:
            return Overlay(NO_ROWS, cached.prefix, cached.rows, cached.head, cached.keys)
        if cached.saved is not None:
            return Overlay(NO_ROWS, cached.prefix, {**cached.saved, **cached.rows}, cached.head)
        if cached.memo is None and cached.dirty:
            cached.memo = {}
        return Overlay(self._rows, cached.prefix, cached.rows, cached.head, cached.keys, cached.memo)

    def _find(self, cached: CachedObject, lt: LogicalTimestamp) -> Version:
        version = cached.tree.versions.get(lt)
        if version is None:
            raise VersionMissing(f"object {cached.obj:016x} has no version {lt}")
        return version

    def _rows_between(self, cached: CachedObject, start: Version, end: Version) -> dict[bytes, bytes | None]:
        """Return the row changes that turn version ``start`` into ``end``, and count them towards a checkpoint."""
        changes = self._changes(cached, start, end)
        self._unwritten_rows += size_of(changes) // UNLOGGED_BYTES
        return {key: after for key, (_, after) in changes.items()}

    def _changes(self, cached: CachedObject, start: Version, end: Version) -> Changes:
        """Return the net changes from one version to another."""
        undo, redo = path(start, end)
        changes: Changes = {}
        for version in undo:
            compose_into(changes, inverse(self._changes_of(cached, version)))
        for version in redo:
            compose_into(changes, self._changes_of(cached, version))
        return changes

    def _changes_of(self, cached: CachedObject, version: Version) -> Changes:
        """Return a version's changes against its parent."""
        record = self._record(cached, version)
        try:
            return record_changes(record)
        except (ValueError, TypeError, struct.error, msgpack.UnpackException) as error:
            raise self._damage(cached.obj) from error

    def _answer_of(self, cached: CachedObject, version: Version) -> bytes:
        record = self._record(cached, version)
        try:
            return record_answer(record)
        except (ValueError, TypeError, IndexError, struct.error, msgpack.UnpackException) as error:
            raise self._damage(cached.obj) from error

    def _record(self, cached: CachedObject, version: Version) -> bytes:
        """Return a version's record from memory or from the rows.  If it is missing, mark the object as damaged."""
        record = version.record or self._rows.get(cached.record_prefix + version.wire)
        if record is None:
            raise self._damage(cached.obj)
        return record


def size_of(changes: Changes) -> int:
    """Return the total size in bytes of the keys, old values and new values in ``changes``."""
    return sum([len(key) + len(before or b"") + len(after or b"") for key, (before, after) in changes.items()])
