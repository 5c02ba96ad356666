"""Find the damage in a database, and work out the rows of a sound copy, with marks that have objects repaired.

Damage can turn up in the middle of any change.  So the replica abandons its store as in a crash, and the database is
replaced before the log is replayed.  No other code meets a damaged row.

Simply leaving out the unreadable rows would be unsafe: an object would silently return to an older state, or vanish.
So each object that may have lost a row is marked as damaged, and is not served until it is fetched from the peers.
:class:`Survey` finds the rows with wrong checksums, and the *gaps*: the ranges of keys that were lost with a page.
:class:`Replacement` then works out whose rows those were.  A key begins with a byte for the kind of row and, mostly, an
object's id (see :mod:`qunfs.protocol.store.layout`).  This module calls those eight bytes a *packed id*.

A mark outlasts a restart, or the object would return without what it had accepted.  Until the repair, the replica
answers BUSY for that object, tells its peers that it lacks it, and counts against t for it.  Operations that touch only
the object's history continue.  The whole store is refused if a gap may have held the replica's own rows, or if rows are
missing although no page is bad.

With t = 0 there is no peer to repair from, and the BUSY reply says so (``DATA_LOST``).  A mount then ends the system
calls that wait for the object.  With t > 0 a client ignores that reply, which a liar could give.  A row that
:class:`Replacement` has corrected is trusted only where no peer can help: with t = 0, in a salvage, and for the
replica's own notes.
"""

import errno
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from qunfs.protocol.replica.startup_state import CORRECTED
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


class Survey:
    """The result of reading every page of a database, and a reader of the sound rows.

    Raises RowDamaged if the headers are unusable.  ``progress`` is called now and then.
    """

    def __init__(self, pages: Pages, progress: Callable[[], None] = lambda: None) -> None:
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
        # A count that is wrong by one bit, with no leaf missing, is taken for damage to the header.
        is_count_flipped = (self.count ^ pages.tree.entries).bit_count() == 1 and self._leaf_count == pages.tree.leaves
        self.lacks_rows = not self.gaps and not self._is_complete() and not is_count_flipped
        """True if rows are missing, and nothing tells which."""

    def _read(self, until_gap: bool = False) -> None:
        """Walk the whole tree, and record its leaves, damaged rows and gaps.  Adjacent gaps are merged."""
        self.damaged: list[Row] = []
        """The rows with wrong checksums, as they are stored."""
        self.lowest: dict[bytes, bytes] = {}
        """Map from the stored key of each damaged row to the lowest key that it can have had."""
        self.gaps: list[tuple[bytes, bytes]] = []
        """The start and the stop of each key range that was lost with a page."""
        self.count = self._leaf_count = self._large_bytes = 0
        self._first_keys: list[bytes] = []
        self._leaves: list[int] = []
        gap_start: bytes | None = None
        following = b""
        for page in self.pages.walk():
            if isinstance(page, Gap):
                gap_start = page.start if gap_start is None else min(gap_start, page.start)
                if until_gap:
                    break
                continue
            if self._leaf_count % _PROGRESS_LEAVES == 0:
                self._progress()
            self._leaf_count += 1
            self.count += len(page.rows) + len(page.damaged)
            self.damaged += page.damaged
            self._large_bytes += page.large_bytes
            for (key, _), place in zip(page.damaged, page.places, strict=True):
                self.lowest[key] = page.rows[place - 1][0] + b"\0" if place else following
            if page.rows:
                following = page.rows[-1][0] + b"\0"
                self._first_keys.append(page.rows[0][0])
                self._leaves.append(page.number)
                if gap_start is not None:
                    self.gaps.append((gap_start, page.rows[0][0]))
                    gap_start = None
        if gap_start is not None:
            self.gaps.append((gap_start, _BEYOND_KEYS))

    def _is_complete(self) -> bool:
        return not self.gaps and self.count == self.pages.tree.entries

    def size(self) -> int:
        """Return about how many bytes the readable pages take, regardless of the header."""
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
        self._missing_counts = self._count_missing()
        self._gaps = self._narrowed_gaps() + [gap for gap in map(self._gap_at, lost) if gap]
        self.is_fatal = survey.lacks_rows or any(self._is_lost(*keys) for keys in _OWN_ROWS)
        """True if a row is lost that belongs to no object, or to an unknown one."""
        # The rows of a large state have no id in their keys, but lie in key ranges that belong to the object.
        owners = {key_range: key[1:] for key, value in self._of_kind(BASE_RANGES) for key_range in ranges_in(value)}
        packed_ids = _objects_of(lost + doubted if can_repair else lost, owners)
        packed_ids |= {
            packed_id for key_range, packed_id in owners.items() if self._is_lost(key_range, end_of(key_range))
        }
        packed_ids |= self._partly_lost(initial)
        packed_ids |= self._wholly_lost()
        self._mark_damaged(packed_ids)
        self.changes[COUNTS] = None  # The store then counts its objects anew.
        key_ranges = {key[:RANGE_BYTES] for key, _ in self._of_kind(BUILT)}
        self.changes.update({UNUSED + key_range: b"" for key_range in key_ranges - owners.keys()})

    def rows(self) -> Iterator[Row]:
        """Yield all rows in order."""
        return patched(self._survey.scan(), 0, sorted(self.changes.items()))

    def _mark_damaged(self, packed_ids: set[bytes]) -> None:
        """Mark the objects with these packed ids as damaged, unless only their tombstones are left."""
        marks = {DAMAGED + packed_id for packed_id in packed_ids if not self._has(REAPED + packed_id)}
        self.changes.update(dict.fromkeys(marks, b""))
        if marks:
            marks.update(key for key, _ in self._of_kind(DAMAGED))
            self.changes[NOTE + MARK_COUNT] = b"%d" % len(marks)
        elif NOTE + LOST_RANGES not in self.changes:  # No repair will follow, which status would count.
            self.changes[NOTE + CORRECTED] = b"1"

    def _correct(self) -> tuple[list[bytes], list[bytes]]:
        """Correct the damaged rows where possible.  Return the keys of the lost rows, and of the corrected ones."""
        lost: list[bytes] = []
        doubted: list[bytes] = []
        for key, stored in self._survey.damaged:
            row = corrected(key, stored)
            if row is not None:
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
        packed_ids = {key_of(STATE, obj)[1:] for obj in initial if self._is_lost(*_rows_of(key_of(STATE, obj)))}
        packed_ids = {packed_id for packed_id in packed_ids if not self._has(PACKED + packed_id)}
        for first, last in self._lost_ids(STATE, RECORDS, BASE_RANGES):
            packed_ids |= self._packed_ids(HEADER, first, last)
        return packed_ids

    def _wholly_lost(self) -> set[bytes]:
        """Note the ranges in which objects may be gone, and return the packed ids of those that have left a trace.

        An idle object is a single row, so a gap can swallow objects whose ids nothing else records.  The replica later
        has its peers list those ranges of ids.
        """
        ranges = self._lost_ids(*_ONE_PER_OBJECT)
        traces = {kind: set[bytes]() for kind in (STATE, RECORDS, BASE_RANGES, ENDED)}
        for first, last in ranges:
            whole = self._packed_ids(HEADER, first, last) | self._packed_ids(PACKED, first, last)
            whole |= self._packed_ids(REAPED, first, last) | self._packed_ids(DAMAGED, first, last)
            for kind, traced in traces.items():
                traced |= self._packed_ids(kind, first, last) - whole
        if self._missing_counts == (len(traces[RECORDS]), 0):  # Each object that is gone has left versions behind.
            ranges = []
        # Without a header, an initial state is no sign of a loss.
        headless = {packed_id for packed_id in traces.pop(STATE) if self._is_lost(*_rows_of(HEADER + packed_id))}
        packed_ids = headless.union(*traces.values())
        # If marks were lost, any object in their range may have had one.
        if self._lost_ids(DAMAGED) and len(list(self._of_kind(DAMAGED))) < int(self._get(NOTE + MARK_COUNT) or 0):
            for first, last in self._lost_ids(DAMAGED):
                ranges.append((first, last))
                for kind in (HEADER, PACKED, STATE, RECORDS):
                    packed_ids |= self._packed_ids(kind, first, last)
        if ranges:
            ranges += unpack_ranges(self._get(NOTE + LOST_RANGES) or b"")
            self.changes[NOTE + LOST_RANGES] = pack_ranges(ranges)
        return packed_ids

    def _gap_at(self, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the key range in which an uncorrectable row lay, or None if its stored key can be believed.

        The damage may be in the key itself.  The key is believed if it fits between the row's neighbours, and either
        its kind is dispensable or its object has another row.
        """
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
        present = Counter(key[:1] for kind in _ONE_PER_OBJECT for key, _ in self._of_kind(kind))
        return objects - present[HEADER] - present[PACKED], tombstones - present[REAPED]

    def _narrowed_gaps(self) -> list[tuple[bytes, bytes]]:
        """Return the key ranges that were lost with pages, narrowed if the stored counts allow it.

        If as many objects and tombstones are missing as rows, each missing row was the only row of one object.  The
        gaps then need to cover only those kinds of rows.
        """
        survey = self._survey
        if (
            self._missing_counts is None
            or survey.damaged
            or sum(self._missing_counts) != survey.pages.tree.entries - survey.count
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

    def _packed_ids(self, kind: bytes, first: int, last: int) -> set[bytes]:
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
    """Return the packed ids of the objects that have these keys.  ``owners`` maps key ranges to packed ids."""
    packed_ids = {key[1:ID_END] if key[:1] in _OF_OBJECTS else owners.get(key[:RANGE_BYTES], b"") for key in keys}
    return {packed_id for packed_id in packed_ids if len(packed_id) == _ID_BYTES}
