"""Storage for object states that are too large to hold in memory while a replica fetches them.

Such a state is built chunk by chunk in a key range of its own, an *area* of rows with a common 9-byte prefix.  It
becomes a version when it is complete.  It stays in that area, because storing it as changes against the object's old
state would take several times its size in memory.

The object then has more than one *base range*: an area that holds one version's state in full, with a tree of the
versions that are stored as changes against it.  The current one is that of the object's head.  Switching to another
copies no rows.

    "s" number key         a value in a state that was built
    "g" id                 the object's current area, then area, root and stored version of each other base range
    "d" area               marks an area that no object uses: it is being built, or was abandoned

An area that a crash leaves half-built has the "d" mark, and is deleted gradually.
"""

import struct
from collections.abc import Iterable
from itertools import islice
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import LT_BYTES, LogicalTimestamp, unpack_timestamp
from qunfs.protocol.store.interface import PartialState, Rows, end_of
from qunfs.protocol.store.layout import BASE_RANGES, BUILT, UNUSED
from qunfs.protocol.store.version_tree import Version

Row = tuple[bytes, bytes | None]
"""A row to write, as (key, value).  A value of None deletes the row."""

RANGE_BYTES: Final = 9
"""Length of the key prefix that names an area: a letter, and a number or an object's id."""
_RANGE: Final = struct.Struct(">cQ")
_BASE_RANGE_BYTES: Final = RANGE_BYTES + 2 * LT_BYTES
_PENDING_BYTES: Final = 4 << 20
"""Number of buffered bytes of states under construction that forces a checkpoint."""
_CLEARED_ROWS: Final = 2_048
"""Rows of abandoned large states that each checkpoint deletes, or twice the rows that it writes if that is more."""


class BaseRange:
    """A key range (*area*) that holds a full state of an object, besides the one that its current version uses.

    The rows under ``prefix``, overlaid with the unwritten ``rows``, are the state of version ``at``.  ``root`` is the
    root of the tree of versions that are based on this area.
    """

    __slots__ = ("at", "keys", "prefix", "root", "rows")

    def __init__(
        self, prefix: bytes, root: Version, at: Version, rows: dict[bytes, bytes | None], keys: list[bytes]
    ) -> None:
        self.prefix = prefix
        self.root = root
        self.at = at
        self.rows = rows
        self.keys = keys


class KeyRanges:
    """The bookkeeping for the key ranges (*areas*) of large states that are being fetched or await deletion."""

    def __init__(self, rows: Rows) -> None:
        self._building: dict[bytes, PartialState] = {}
        self._abandoned = {key[1:]: True for key, _ in rows.scan(UNUSED, end_of(UNUSED))}
        """Map from each area that awaits deletion to whether its "d" marker row has been written."""
        used = [*self._abandoned]
        for _, packed in rows.scan(BASE_RANGES, end_of(BASE_RANGES)):
            used += ranges_in(packed)
        self._last = max([_RANGE.unpack(key_range)[1] for key_range in used if key_range[:1] == BUILT], default=0)
        """The highest number in the prefix of an area that was built."""
        self.pending = 0
        """Number of bytes that have been added to areas but not yet written."""
        self._finished: list[bytes] = []
        """The areas that an object uses now, and whose "d" marker rows the next checkpoint deletes."""
        self.urgent = False
        """True if the next commit must be a checkpoint, because there are changes that the log does not record."""

    def begin(self, rows: dict[bytes, bytes | None], obj: int = 0) -> PartialState:
        """Start building a state for an object in a new area, with ``rows`` as its initial contents."""
        self._last += 1
        building = PartialState(_RANGE.pack(BUILT, self._last), rows, obj)
        self._building[building.prefix] = building
        return building

    def extend(self, building: PartialState, rows: Iterable[Row]) -> None:
        """Add rows to a state under construction.  A value of None deletes an existing row."""
        for key, value in rows:
            building.rows[key] = value
            self.pending += len(key) + len(value or b"")
        self.urgent |= self.pending >= _PENDING_BYTES

    def finish(self, building: PartialState) -> None:
        """Mark an area as complete, because it now belongs to a version."""
        del self._building[building.prefix]
        self._finished.append(building.prefix)
        self.urgent = True

    def give_up(self, prefix: bytes) -> None:
        """Schedule an area for deletion."""
        self._building.pop(prefix, None)
        if prefix in self._finished:
            self._finished.remove(prefix)
        self._abandoned.setdefault(prefix, False)

    def give_up_all(self, obj: int, base_ranges: bytes | None) -> None:
        """Schedule for deletion an object's unfinished key ranges, and the finished ones listed in ``base_ranges``."""
        key_ranges = [building.prefix for building in self._building.values() if building.obj == obj]
        if base_ranges is not None:
            key_ranges += ranges_in(base_ranges)
        for key_range in key_ranges:
            if len(key_range) == RANGE_BYTES and key_range[:1] == BUILT:  # The stored list of areas may be damaged.
                self.give_up(key_range)

    def reuse(self, prefix: bytes) -> None:
        """Cancel the deletion of an area, which the caller empties in the next checkpoint."""
        if self._abandoned.pop(prefix, False):
            self._finished.append(prefix)

    def has_abandoned(self) -> bool:
        """Return whether any area still awaits deletion."""
        return len(self._abandoned) > 0

    def take_rows(self, rows: Rows, others: int) -> list[Row]:
        """Return the area rows for a checkpoint: new rows, marker rows, and a batch of deletions.

        ``others`` is the number of other rows in the checkpoint.  The batch of deletions grows with it.
        """
        taken: list[Row] = [(UNUSED + prefix, None) for prefix in self._finished]
        for building in self._building.values():
            taken.append((UNUSED + building.prefix, b""))
            taken += [(building.prefix + key, value) for key, value in building.rows.items()]
            building.rows.clear()
        most = max(_CLEARED_ROWS, 2 * (len(taken) + others))
        for prefix, is_marked in list(self._abandoned.items()):
            stored_keys = [key for key, _ in islice(rows.scan(prefix, end_of(prefix)), most)]
            taken += [(key, None) for key in stored_keys]
            most -= len(stored_keys)
            if most > 0:  # The scan ended before its limit, so this batch empties the area.
                del self._abandoned[prefix]
                taken.append((UNUSED + prefix, None))
            elif not is_marked:
                self._abandoned[prefix] = True
                taken.append((UNUSED + prefix, b""))
        self._finished.clear()
        self.pending = 0
        self.urgent = False
        return taken


def base_ranges_key(obj: int) -> bytes:
    """Return the key of the row that lists the key ranges of an object's full states, if any is not the default."""
    return _RANGE.pack(BASE_RANGES, obj)


def pack_base_ranges(prefix: bytes, apart: Iterable[BaseRange]) -> bytes:
    """Serialize the prefix of an object's current area, followed by its other areas."""
    parts = [prefix]
    for base_range in apart:
        parts += [base_range.prefix, base_range.root.wire, base_range.at.wire]
    return b"".join(parts)


def unpack_base_ranges(packed: bytes) -> list[tuple[bytes, LogicalTimestamp, LogicalTimestamp]]:
    """Return (prefix, root version, stored version) for each of an object's other areas.  Raises MalformedMessage."""
    if len(packed) < RANGE_BYTES or (len(packed) - RANGE_BYTES) % _BASE_RANGE_BYTES:
        raise MalformedMessage("truncated list of state areas")
    return [
        (
            packed[at : at + RANGE_BYTES],
            unpack_timestamp(packed, at + RANGE_BYTES),
            unpack_timestamp(packed, at + RANGE_BYTES + LT_BYTES),
        )
        for at in _base_range_offsets(packed)
    ]


def ranges_in(packed: bytes) -> list[bytes]:
    """Return every key range that an object's packed list of base ranges names."""
    return [packed[:RANGE_BYTES], *[packed[at : at + RANGE_BYTES] for at in _base_range_offsets(packed)]]


def _base_range_offsets(packed: bytes) -> range:
    return range(RANGE_BYTES, len(packed), _BASE_RANGE_BYTES)
