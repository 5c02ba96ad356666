"""Find the damage in a database, and work out the rows of a sound copy, with marks that have objects repaired.

Damage can turn up in the middle of any change.  So the replica abandons its store as in a crash, and the database is
replaced before the log is replayed.  No other code meets a damaged row.
"""

import errno
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from qunfs.protocol.replica.startup import CORRECTED
from qunfs.protocol.store.interface import end_of, patched
from qunfs.protocol.store.large_states import RANGE_BYTES, ranges_in
from qunfs.protocol.store.layout import (
    BASE_RANGES,
    BUILT,
    COUNTS,
    DAMAGED,
    ENDED,
    HEADER,
    ID_END,
    META,
    NOTE,
    PACKED,
    REAPED,
    RECORDS,
    STATE,
    UNUSED,
    key_of,
)
from qunfs.protocol.store.lost_ranges import LOST_RANGES, MARK_COUNT, IdRange, pack_ranges, unpack_ranges
from qunfs.protocol.store.object_counts import COUNTS_FORMAT
from qunfs.server.checksums import CHECKSUM_BYTES, corrected
from qunfs.server.pages import Gap, Pages, Row, rows_between

_OF_OBJECTS: Final = (HEADER, STATE, RECORDS, PACKED, ENDED, DAMAGED, REAPED, BASE_RANGES)
"""The kinds of rows whose keys begin with an object's id."""
_ONE_PER_OBJECT: Final = (HEADER, PACKED, REAPED)
"""The kinds of which each object has exactly one row in all."""
_DISPENSABLE: Final = (BUILT, UNUSED, COUNTS)
"""The other kinds of rows that a replica can lose."""
_OWN_ROWS: Final = ((b"\0", b"\1"), (META, META + b"\0"), (NOTE, end_of(NOTE)))
"""The key ranges of the rows that the peers cannot supply."""
_PROGRESS_LEAVES: Final = 1_000
_ID_BYTES: Final = ID_END - 1
_BEYOND_KEYS: Final = b"\xff" * 512


def _nothing() -> None:
    pass


class Survey:
    """The result of reading every page of a database, and a reader of the sound rows.

    Raises RowDamaged if the headers are unusable.  ``progress`` is called now and then.
    """

    def __init__(self, pages: Pages, progress: Callable[[], None] = _nothing) -> None:
        self.pages = pages
        self._progress = progress
        is_header_sound = pages.check_header()
        self._read()
        self.is_sound = is_header_sound and self._is_complete() and not self.damaged
        if self.gaps:
            # If all rows are there and in order nonetheless, the damage is only in what leads to them.
            pages.set_lenient(True)
            self._read(until_gap=True)
            if not self._is_complete():
                pages.set_lenient(False)
                self._read()
        self._damaged_set = set(self.damaged)
        is_count_flipped = (self.count ^ pages.tree.entries).bit_count() == 1 and self._leaf_count == pages.tree.leaves
        self.lacks_rows = not self.gaps and not self._is_complete() and not is_count_flipped
        """True if rows are missing, and nothing tells which."""

    def _read(self, until_gap: bool = False) -> None:
        self.damaged: list[Row] = []
        """The rows with wrong checksums, as they are stored."""
        self.lowest: dict[bytes, bytes] = {}
        """Map from the stored key of each damaged row to the lowest key that it can have had."""
        self.gaps: list[tuple[bytes, bytes]] = []
        """The start and the stop of each key range that was lost with a page."""
        self.count = self._leaf_count = self._large_bytes = 0
        self._first_keys: list[bytes] = []
        self._leaves: list[int] = []
        start: bytes | None = None
        following = b""
        for found in self.pages.walk():
            if isinstance(found, Gap):
                start = found.start if start is None else min(start, found.start)
                if until_gap:
                    break
                continue
            if self._leaf_count % _PROGRESS_LEAVES == 0:
                self._progress()
            self._leaf_count += 1
            self.count += len(found.rows) + len(found.damaged)
            self.damaged += found.damaged
            self._large_bytes += found.large_bytes
            for (key, _), place in zip(found.damaged, found.places, strict=True):
                self.lowest[key] = found.rows[place - 1][0] + b"\0" if place else following
            if found.rows:
                following = found.rows[-1][0] + b"\0"
                self._first_keys.append(found.rows[0][0])
                self._leaves.append(found.number)
                if start is not None:
                    self.gaps.append((start, found.rows[0][0]))
                    start = None
        if start is not None:
            self.gaps.append((start, _BEYOND_KEYS))

    def _is_complete(self) -> bool:
        return not self.gaps and self.count == self.pages.tree.entries

    def size(self) -> int:
        """Return about how many bytes the readable pages take, whatever the header says."""
        return self._leaf_count * self.pages.page_bytes + self._large_bytes

    def scan(self, start: bytes = b"", stop: bytes | None = None) -> Iterator[Row]:
        """Yield the sound rows with start <= key < stop."""
        for at in range(max(0, bisect_right(self._first_keys, start) - 1), len(self._leaves)):
            if stop is not None and self._first_keys[at] >= stop:
                return
            leaf = self.pages.leaf(self._leaves[at])
            if leaf is None or not self._damaged_set.issuperset(leaf.damaged):
                raise OSError(errno.EIO, "a page was read differently the second time")
            if at % _PROGRESS_LEAVES == 0:
                self._progress()
            yield from rows_between(leaf.rows, start, stop)


class Replacement:
    """The rows of a replica's database without its damage.

    A single flipped bit is corrected, which also reveals the object of a damaged key.  Other damage can pass for one
    bit, though rarely, so the object is marked all the same if the replica ``can_repair`` it from its peers.
    ``initial`` has the objects that have a state even without a header.
    """

    def __init__(self, survey: Survey, can_repair: bool, initial: Collection[int] = ()) -> None:
        self._survey = survey
        self.changes: dict[bytes, bytes | None] = {}
        """The changes to apply to the sound rows.  A value of None deletes a row."""
        self._corrected: list[tuple[bytes, bytes | None]] = []
        lost, doubted = self._correct()
        self._corrected = sorted(self.changes.items())
        self._uncounted = self._count_missing()
        self._gaps = self._narrowed_gaps() + [gap for key in lost if (gap := self._gap_at(key))]
        self.is_fatal = survey.lacks_rows or any(self._is_lost(*keys) for keys in _OWN_ROWS)
        """True if a row is lost that belongs to no object, or to an unknown one."""
        owners = {key_range: key[1:] for key, value in self._of_kind(BASE_RANGES) for key_range in ranges_in(value)}
        names = _objects_of(lost + doubted if can_repair else lost, owners)
        names |= {name for key_range, name in owners.items() if self._is_lost(key_range, end_of(key_range))}
        names |= self._partly_lost(initial)
        names |= self._wholly_lost()
        marks = {DAMAGED + name for name in names if not self._has(REAPED + name)}
        self.changes.update(dict.fromkeys(marks, b""))
        if marks:
            marks.update(key for key, _ in self._of_kind(DAMAGED))
            self.changes[NOTE + MARK_COUNT] = b"%d" % len(marks)
        elif NOTE + LOST_RANGES not in self.changes:  # No repair will follow, which status would count.
            self.changes[NOTE + CORRECTED] = b"1"
        self.changes[COUNTS] = None  # The store then counts its objects anew.
        key_ranges = {key[:RANGE_BYTES] for key, _ in self._of_kind(BUILT)}
        self.changes.update({UNUSED + key_range: b"" for key_range in key_ranges - owners.keys()})

    def rows(self) -> Iterator[Row]:
        """Yield all rows in order."""
        return patched(self._survey.scan(), 0, sorted(self.changes.items()))

    def _correct(self) -> tuple[list[bytes], list[bytes]]:
        """Correct the damaged rows where possible.  Return the keys of the lost rows, and of the corrected ones."""
        lost: list[bytes] = []
        doubted: list[bytes] = []
        for key, stored in self._survey.damaged:
            if (row := corrected(key, stored)) is not None:
                doubted.append(row[0])
                if not self._has(row[0]):  # Otherwise it was written again while its key was damaged.
                    self.changes[row[0]] = row[1]
            elif _is_tombstone(key, stored[:-CHECKSUM_BYTES]):  # A tombstone has no value that could be wrong.
                self.changes[key] = b""
            else:
                lost.append(key)
        return lost, doubted

    def _partly_lost(self, initial: Collection[int]) -> set[bytes]:
        """Return the packed ids of the objects that have a header, and may have had rows in a gap.

        The index of removed objects does not count, since the daily scan for them does without it.
        """
        names = {key_of(STATE, obj)[1:] for obj in initial if self._is_lost(*_rows_of(key_of(STATE, obj)))}
        names = {name for name in names if not self._has(PACKED + name)}
        for first, last in self._lost_ids(STATE, RECORDS, BASE_RANGES):
            names |= self._names(HEADER, first, last)
        return names

    def _wholly_lost(self) -> set[bytes]:
        """Note the ranges in which objects may be gone, and return the packed ids of those that have left a trace."""
        ranges = self._lost_ids(*_ONE_PER_OBJECT)
        traces = {kind: set[bytes]() for kind in (STATE, RECORDS, BASE_RANGES, ENDED)}
        for first, last in ranges:
            whole = self._names(HEADER, first, last) | self._names(PACKED, first, last)
            whole |= self._names(REAPED, first, last) | self._names(DAMAGED, first, last)
            for kind, found in traces.items():
                found |= self._names(kind, first, last) - whole
        if self._uncounted == (len(traces[RECORDS]), 0):  # Each object that is gone has left versions behind.
            ranges = []
        # Without a header, an initial state is no sign of a loss.
        headless = {name for name in traces.pop(STATE) if self._is_lost(*_rows_of(HEADER + name))}
        names = headless.union(*traces.values())
        if self._lost_ids(DAMAGED) and len(list(self._of_kind(DAMAGED))) < int(self._get(NOTE + MARK_COUNT) or 0):
            for first, last in self._lost_ids(DAMAGED):
                ranges.append((first, last))
                for kind in (HEADER, PACKED, STATE, RECORDS):
                    names |= self._names(kind, first, last)
        if ranges:
            ranges += unpack_ranges(self._get(NOTE + LOST_RANGES) or b"")
            self.changes[NOTE + LOST_RANGES] = pack_ranges(ranges)
        return names

    def _gap_at(self, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the range that a lost row was in, unless its place and another row of its object bear out its key."""
        start = self._survey.lowest[key]
        stop, _ = next(self._survey.scan(start), (_BEYOND_KEYS, b""))
        kind = key[:1]
        if not _can_be_lost(key) or not start <= key < stop:
            return start, stop
        if kind in _DISPENSABLE or any(any(self._scan(*_rows_of(other + key[1:ID_END]))) for other in _OF_OBJECTS):
            return None
        return max(start, kind), min(stop, end_of(kind))

    def _count_missing(self) -> tuple[int, int] | None:
        """Return how many objects and how many tombstones are gone by the stored counts, or None without those."""
        packed = self._get(COUNTS)
        if packed is None or not self._survey.gaps:
            return None
        objects, _, _, tombstones = COUNTS_FORMAT.unpack(packed)
        found = Counter(key[:1] for kind in _ONE_PER_OBJECT for key, _ in self._of_kind(kind))
        return objects - found[HEADER] - found[PACKED], tombstones - found[REAPED]

    def _narrowed_gaps(self) -> list[tuple[bytes, bytes]]:
        """Return the lost key ranges, without the other kinds if the objects that are gone account for all rows."""
        survey = self._survey
        if (
            self._uncounted is None
            or survey.damaged
            or sum(self._uncounted) != survey.pages.tree.entries - survey.count
        ):
            return survey.gaps
        parts = [(max(low, kind), min(high, end_of(kind))) for low, high in survey.gaps for kind in _ONE_PER_OBJECT]
        return [(low, high) for low, high in parts if low < high]

    def _is_lost(self, start: bytes, stop: bytes) -> bool:
        return any(start < high and low < stop for low, high in self._gaps)

    def _lost_ids(self, *kinds: bytes) -> list[IdRange]:
        """Return the ranges of ids that may have had rows of these kinds in a gap."""
        return [
            (_id_in(max(low, kind)), _id_in(min(high, kind + _BEYOND_KEYS)))
            for kind in kinds
            for low, high in self._gaps
            if kind < high and low < end_of(kind)
        ]

    def _names(self, kind: bytes, first: int, last: int) -> set[bytes]:
        """Return the packed ids in a range that have rows of a kind."""
        return {key[1:ID_END] for key, _ in self._scan(key_of(kind, first), end_of(key_of(kind, last)))}

    def _scan(self, start: bytes, stop: bytes) -> Iterator[Row]:
        corrections = [row for row in self._corrected if start <= row[0] < stop]
        return patched(self._survey.scan(start, stop), 0, corrections)

    def _of_kind(self, kind: bytes) -> Iterator[Row]:
        return self._scan(*_rows_of(kind))

    def _get(self, key: bytes) -> bytes | None:
        return dict(self._scan(key, key + b"\0")).get(key)

    def _has(self, key: bytes) -> bool:
        return self._get(key) is not None


def _rows_of(prefix: bytes) -> tuple[bytes, bytes]:
    return prefix, end_of(prefix)


def _id_in(key: bytes) -> int:
    return int.from_bytes(key[1:ID_END].ljust(_ID_BYTES, b"\0"), "big")


def _can_be_lost(key: bytes) -> bool:
    return key[:1] in _DISPENSABLE or (key[:1] in _OF_OBJECTS and len(key) >= ID_END)


def _is_tombstone(key: bytes, value: bytes) -> bool:
    return key[:1] == REAPED and len(key) == ID_END and not value


def _objects_of(keys: Iterable[bytes], owners: dict[bytes, bytes]) -> set[bytes]:
    """Return the packed ids of the objects that have these keys.  ``owners`` maps areas to packed ids."""
    names = {key[1:ID_END] if key[:1] in _OF_OBJECTS else owners.get(key[:RANGE_BYTES], b"") for key in keys}
    return {name for name in names if len(name) == _ID_BYTES}
