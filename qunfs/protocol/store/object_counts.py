"""The store's object counts and its index of removed objects, both updated at each checkpoint.

An object is *removed* if the state of its current version (the head) has the row ``FINAL_KEY``, which holds the
removal time.  The counts call such an object *dead*.  The index has one ``ENDED`` row for each, with a copy of that
time, so that the replica finds the removed objects without loading all others.  Later a removed object is *reaped*:
its rows are deleted, and only a *tombstone*, a ``REAPED`` row, remains.

An idle object, removed or not, is *resting* once :mod:`version_pruning` has compacted it.  It is then either one
compressed ``PACKED`` row, or ordinary rows whose header starts with ``AT_REST``.  :mod:`layout` lists all kinds of
rows.
"""

import struct
from collections.abc import Container, Iterable, Mapping
from typing import Final

from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.store.cached_object import AWAKE, UNSTORED, CachedObject
from qunfs.protocol.store.interface import Rows, end_of
from qunfs.protocol.store.large_states import Row
from qunfs.protocol.store.layout import AT_REST, COUNTS, ENDED, HEADER, PACKED, REAPED, key_of, rows_after

COUNTS_FORMAT: Final = struct.Struct(">qqqq")
"""Layout of the ``COUNTS`` row: objects, dead, resting, tombstones."""
_TIME_BYTES: Final = 8
"""Length of the removal time with which the value of a ``FINAL_KEY`` row starts."""


class ObjectCounts:
    """Counts of stored objects, of the removed (``dead``) and compacted (``resting``) among them, and of tombstones.

    An object that is reaped no longer counts among ``objects``.  :mod:`version_pruning` subtracts it, and increments
    ``tombstones``, by changing the counts in place.
    """

    def __init__(self, objects: int, dead: int, resting: int, tombstones: int) -> None:
        self.objects = objects
        self.dead = dead
        self.resting = resting
        self.tombstones = tombstones

    def after(self, rows: Rows, dirty: Iterable[CachedObject], rested: int, index: list[Row]) -> ObjectCounts:
        """Return the counts as they will be once ``dirty`` is written and ``rested`` more objects are compacted.

        ``dirty`` has the objects with unwritten changes.  ``index`` is an output: this method appends the ``ENDED``
        rows that the same checkpoint must write or delete.
        """
        objects = self.objects
        dead = self.dead
        resting = self.resting + rested
        for cached in dirty:
            if cached.stored_as == UNSTORED:
                objects += 1
            elif cached.stored_as != AWAKE:  # It was resting, and will be written as ordinary rows again.
                resting -= 1
            if _index_may_be_stale(cached):
                key = key_of(ENDED, cached.obj)
                before = rows.get(key)
                now = _removal_time(rows, cached)
                if before != now:
                    index.append((key, now))
                    # This adds 1 for a new index row, -1 for a deleted one, and 0 if only the time has changed.
                    dead += int(before is None) - int(now is None)
        return ObjectCounts(objects, dead, resting, self.tombstones)

    def row(self) -> Row:
        """Return the row in which the counts are stored."""
        return COUNTS, COUNTS_FORMAT.pack(self.objects, self.dead, self.resting, self.tombstones)

    def report(self) -> dict[str, int]:
        """Return the counts by name, as a replica's status reports them."""
        return {
            "live_objects": self.objects - self.dead,
            "dead_objects": self.dead,
            "tombstones": self.tombstones,
            "resting_objects": self.resting,
        }


def read_object_counts(rows: Rows) -> ObjectCounts:
    """Read the stored counts, or count the objects if there are none, as in a new store and after damage."""
    packed = rows.get(COUNTS)
    if packed is not None and len(packed) == COUNTS_FORMAT.size:
        objects, dead, resting, tombstones = COUNTS_FORMAT.unpack(packed)
        return ObjectCounts(objects, dead, resting, tombstones)
    packed_rows = _count(rows, PACKED)
    resting = packed_rows + _count(rows, HEADER, AT_REST)
    return ObjectCounts(packed_rows + _count(rows, HEADER), _count(rows, ENDED), resting, _count(rows, REAPED))


def _count(rows: Rows, kind: bytes, value_prefix: bytes = b"") -> int:
    count = 0
    for _, value in rows.scan(kind, end_of(kind)):
        count += int(value.startswith(value_prefix))
    return count


def page_of_ended(
    rows: Rows, waiting: Mapping[int, CachedObject], unusable: Container[int], after: int, most: int
) -> tuple[list[tuple[int, int]], bool]:
    """Return up to ``most`` (id, removal time) pairs of removed objects above id ``after``, and whether more follow.

    ``waiting`` has the objects with unwritten changes, which override the stored index.  ``unusable`` has the ids
    whose index rows are skipped: those of damaged objects, and of reaped ones whose tombstones are not yet written.
    """
    changed = {
        obj: _removal_time(rows, cached)
        for obj, cached in waiting.items()
        if obj > after and _index_may_be_stale(cached)
    }
    found = {obj: time for obj, time in changed.items() if time is not None}
    stored = 0
    # 1 << 62 stands for no limit, since skipped rows must not count.  The loop ends itself.
    for obj, time in rows_after(rows, ENDED, after, 1 << 62):
        if obj not in changed and obj not in unusable:
            found[obj] = time
            stored += 1
            if stored > most:
                break
    return [(obj, int.from_bytes(found[obj], "big")) for obj in sorted(found)[:most]], len(found) > most


def _index_may_be_stale(cached: CachedObject) -> bool:
    """Return whether the object's entry in the index of removed objects may be out of date.

    It may be if an unwritten change sets or deletes the ``FINAL_KEY`` row.  It may also be if the object can switch
    between several full states (``moved``, see :mod:`large_states`), since a switch replaces all rows of the head
    without listing them in ``cached.rows``.
    """
    return cached.moved or FINAL_KEY in cached.rows


def _removal_time(rows: Rows, cached: CachedObject) -> bytes | None:
    """Return the packed removal time in the object's head version, or None if the object is not removed."""
    # A change of the row that awaits the next checkpoint overrides the stored row.  None is a pending deletion.
    is_unwritten = FINAL_KEY in cached.rows
    time = cached.rows[FINAL_KEY] if is_unwritten else rows.get(cached.prefix + FINAL_KEY)
    return None if time is None else time[:_TIME_BYTES]
