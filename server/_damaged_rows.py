"""Find the rows with wrong checksums, and replace them by marks that have their objects repaired.

A wrong checksum can turn up in the middle of any change.  So the replica abandons its store as in a crash, and this
module cleans the database before the log is replayed.  No other code meets a damaged row.
"""

import math
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import lmdb

from qunfs.protocol.model.limits import Limits
from qunfs.protocol.replica.reaping import _FULL_SCAN_EVERY
from qunfs.protocol.replica.startup import _CORRECTED
from qunfs.protocol.store.interface import Rows
from qunfs.protocol.store.large_states import _BUILT, _GROUNDS, _UNUSED, AREA_BYTES, _areas_in
from qunfs.protocol.store.layout import BURIED, DAMAGED, ENDED, HEADER, ID_END, PACKED, RECORDS, STATE
from qunfs.protocol.store.object_counts import _COUNTS
from qunfs.protocol.store.versions import _NOTE
from qunfs.server._checksums import CHECKSUM_BYTES, corrected, is_sound, sound_rows

_OF_OBJECTS: Final = (HEADER, STATE, RECORDS, PACKED, ENDED, DAMAGED, BURIED, _GROUNDS)
"""The kinds of rows whose keys begin with an object's id."""
_DISPENSABLE: Final = (_BUILT, _UNUSED, _COUNTS)
"""The other kinds of rows that a replica can lose."""
_PROGRESS_ROWS: Final = 100_000
_SLICE_BYTES: Final = 256 << 10
"""Bytes that one step of the background scan reads, which takes a millisecond or two, plus the wait for the disk."""


class Damage(NamedTuple):
    """The result of verifying all rows."""

    rows: int
    """Number of damaged rows."""
    changes: dict[bytes, bytes | None]
    """The rows that replace the damaged ones.  A value of None deletes a row."""
    is_fatal: bool
    """True if a lost row belongs to no object, so that the peers cannot supply it."""


def find_damage(
    transaction: "lmdb.Transaction[bytes]", can_repair: bool, progress: Callable[[], None] = lambda: None
) -> Damage:
    """Verify all rows of a database that has checksums.  Raises lmdb.Error.

    A single flipped bit is corrected, which also reveals the object of a damaged key.  Other damage can pass for one
    bit, though rarely, so the object is marked all the same if the replica ``can_repair`` it from its peers.
    """
    changes: dict[bytes, bytes | None] = {}
    lost: list[bytes] = []
    doubted: list[bytes] = []
    areas: set[bytes] = set()
    owners: dict[bytes, bytes] = {}
    count, previous = 0, b""
    for number, (key, stored) in enumerate(transaction.cursor()):
        if number % _PROGRESS_ROWS == 0:
            progress()
        value = stored[:-CHECKSUM_BYTES]
        if is_sound(key, stored):
            if key <= previous:
                raise lmdb.CorruptedError("its rows are out of order")
            previous = key
        else:
            count += 1
            if (row := corrected(key, stored)) is not None:
                key, value = row
                doubted.append(key)
                if _has(transaction, key):  # It was written again while its key was damaged.
                    continue
            elif not _is_tombstone(key, value):  # A tombstone has no value that could be wrong.
                lost.append(key)
                continue
            changes[key] = value
        if key[:1] == _BUILT:
            areas.add(key[:AREA_BYTES])
        elif key[:1] == _GROUNDS:
            owners.update(dict.fromkeys(_areas_in(value), key[1:]))
    if count:
        changes[_COUNTS] = None  # The store then counts its objects anew.
        changes.update({_UNUSED + area: b"" for area in areas - owners.keys()})
    for name in _objects_of(lost + doubted if can_repair else lost, owners):
        if BURIED + name not in changes and not _has(transaction, BURIED + name):
            changes[DAMAGED + name] = b""
    if count and not any(key[:1] == DAMAGED for key in changes):  # No repair will follow, which status would count.
        changes[_NOTE + _CORRECTED] = b"1"
    return Damage(count, changes, not all(map(_can_be_lost, lost)))


def _can_be_lost(key: bytes) -> bool:
    return key[:1] in _DISPENSABLE or (key[:1] in _OF_OBJECTS and len(key) >= ID_END)


def _has(transaction: "lmdb.Transaction[bytes]", key: bytes) -> bool:
    return any(sound_rows(transaction.cursor(), key, key + b"\0"))


def _is_tombstone(key: bytes, value: bytes) -> bool:
    return key[:1] == BURIED and len(key) == ID_END and not value


def _objects_of(keys: Iterable[bytes], owners: dict[bytes, bytes]) -> set[bytes]:
    """Return the packed ids of the objects that have these keys.  ``owners`` maps areas to packed ids."""
    names = {key[1:ID_END] if key[:1] in _OF_OBJECTS else owners.get(key[:AREA_BYTES], b"") for key in keys}
    return {name for name in names if len(name) == ID_END - 1}


class RowScan:
    """A background scan that reads every row, so that damage is found in objects that nobody uses."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._next: bytes | None = None
        """The first key that the running scan has not read, or None between scans."""
        self._began = -math.inf

    def step(self, limits: Limits, now: float) -> None:
        """Read a few rows if a scan is due.  Call this about once a second.  Raises RowDamaged."""
        if self._next is None:
            if now < self._began + _FULL_SCAN_EVERY * limits.bury_after_s:
                return
            self._began = now
        start, self._next, size = self._next or b"", None, 0
        for key, value in self._rows.scan(start):
            if size >= _SLICE_BYTES:
                self._next = key
                return
            size += len(key) + len(value)
