"""The in-memory form of one cached object: its versions, its history, and its unwritten rows.

The state of the head version is the object's stored rows, overlaid with ``CachedObject.rows``.  A version's unwritten
record is kept on the ``Version`` itself.  :mod:`large_states` explains why an object can have several full states.

A small state that this process has written whole stays in memory after a checkpoint (``saved``).  Requests read that
copy, and a checkpoint skips the rows that equal it.  So damage to those rows on disk is found only by a scan, by a
change to the row, or by a read after the object has left the cache.  Answers stay right meanwhile.
"""

from typing import Final

from qunfs.protocol.model.errors import LocalError, VersionMissing
from qunfs.protocol.model.history import Candidate, Kind, ReplicaHistory
from qunfs.protocol.store.interface import Difference, FlatChanges
from qunfs.protocol.store.large_states import BaseRange, Row, base_ranges_key, pack_base_ranges
from qunfs.protocol.store.layout import PACKED, key_of
from qunfs.protocol.store.version_tree import Version, VersionTree, pack_record

UNSTORED: Final = 0
"""Value of ``CachedObject.stored_as`` for an object that has no stored header."""
AWAKE: Final = 1
"""Value of ``CachedObject.stored_as`` for an object that is stored in ordinary rows."""
TRIMMED: Final = 2
"""Value of ``CachedObject.stored_as`` for an idle object that was pruned, but is too large to compress into one row."""
IN_ONE_ROW: Final = 3
"""Value of ``CachedObject.stored_as`` for an idle object that is compressed into one row (:mod:`idle_compression`)."""
_BARRIER: Final = Kind.BARRIER
_NOTHING: Final[Difference] = {}
_SAVED_ROWS_MAX: Final = 12
_SAVED_BYTES_MAX: Final = 1024
"""Limits on a state that stays in memory after a checkpoint.  A file has four rows, of about 500 bytes in all."""


def _if_small(rows: dict[bytes, bytes | None]) -> dict[bytes, bytes | None] | None:
    """Return the rows that exist, or None if they are too many or too long to keep."""
    kept: dict[bytes, bytes | None] = {}
    size = 0
    for key, value in rows.items():
        if value is not None:
            kept[key] = value
            size += len(key) + len(value)
            if size > _SAVED_BYTES_MAX or len(kept) > _SAVED_ROWS_MAX:
                return None
    return kept


class CachedObject:
    """One object in the store's cache.

    ``prefix`` is the key prefix of the head's state rows, and ``stored`` is true if the object has such rows to read.
    ``stored_as`` is the form in which the object is stored.
    """

    __slots__ = (
        "added",
        "apart",
        "dirty",
        "extra_weight",
        "gone",
        "head",
        "header_key",
        "history",
        "is_large",
        "keys",
        "memo",
        "moved",
        "obj",
        "prefix",
        "record_prefix",
        "recorded",
        "redo",
        "rows",
        "saved",
        "stored",
        "stored_as",
        "tree",
        "unmeasured",
        "used",
    )

    def __init__(self, obj: int, prefix: bytes, history: ReplicaHistory, tree: VersionTree, stored: bool) -> None:
        self.obj: Final = obj
        self.prefix = prefix
        self.header_key: Final = b"o" + prefix[1:]
        self.record_prefix: Final = b"v" + prefix[1:]
        self.tree = tree
        self.stored = stored
        self.stored_as = UNSTORED
        self.extra_weight = 0
        """Extra weight in the cache, counted in versions, for the data that was loaded from a compressed row."""
        self.apart: tuple[BaseRange, ...] = ()
        """The object's full states other than the one that its current version uses.

        They come from fetching a large version from peers, so this is almost always empty.
        """
        self.moved = False
        """True if the object has, or needs, a row that lists the key ranges that hold its full states.

        That is so once it has used a key range other than its default one (:mod:`large_states`).
        """
        self.rows: dict[bytes, bytes | None] = {}
        """Unwritten changes to the stored rows of the current version (the head).  None deletes a row."""
        self.keys: list[bytes] = []
        """Sorted cache of some keys of ``rows``; see :class:`~qunfs.protocol.store.interface.Overlay`."""
        self.memo: dict[bytes, bytes | None] | None = None
        """Read cache of a few stored rows of the head, kept while the object is dirty."""
        self.saved: dict[bytes, bytes | None] | None = None
        """A copy of all stored rows of a small state that this process has written, which spares reading them back."""
        self.gone: set[bytes] | None = None
        """Packed timestamps of dropped versions whose stored records have yet to be deleted."""
        self.added: Version | None = None
        """The most recently added version, for as long as ``redo`` holds its changes against its parent."""
        self.redo: Difference = _NOTHING
        self.dirty = False
        """True if the object has unwritten changes."""
        self.used = False
        """True if a request has opened the object since it was last considered for eviction."""
        self.is_large: bool | None = None
        """True once the state has been found large enough to keep more versions, or None if it was never measured."""
        self.unmeasured = 0
        """An upper bound on the bytes by which the state has grown since it was last measured."""
        self.take(history)

    def take(self, history: ReplicaHistory) -> None:
        """Set the history, the head, and ``recorded``: the number of the history's records that stand for a version.

        Raises VersionMissing.
        """
        head = None
        recorded = 0
        for record in history.records:
            if record.kind is not _BARRIER:
                head = self._version_of(record)
                recorded += 1
        if head is None:
            raise LocalError("a history without an object version")
        self.history = history
        self.head = head
        self.recorded = recorded

    def _version_of(self, record: Candidate) -> Version:
        """Return the version that a history record stands for.  Raises VersionMissing if it is not in the tree."""
        added = self.added
        if added is not None and record.src is added.lt:  # Usual case, which spares hashing the timestamp.
            return added
        version = self.tree.versions.get(record.src)
        if version is None:
            raise VersionMissing(f"the version of {record} is in the history but not held")
        return version

    def base_range_of(self, version: Version) -> BaseRange | None:
        """Return the additional full state that a version is based on, or None if it uses the object's current one."""
        top = version.top()
        return next((base_range for base_range in self.apart if base_range.root is top), None)

    def switch_base_range(self, version: Version, old: Version) -> Version:
        """Switch the object to the key range (*area*) with the full state that ``version`` is based on.

        Return the version stored in that area.  ``old`` is the version stored in the area that was current so far, and
        is returned if the area stays the same.
        """
        base_range = self.base_range_of(version)
        if base_range is None:
            return old
        left = BaseRange(self.prefix, self.tree.root, old, self.rows, self.keys)
        self.apart = (*[other for other in self.apart if other is not base_range], left)
        self.prefix = base_range.prefix
        self.tree.root = base_range.root
        self.rows = base_range.rows
        self.keys = base_range.keys
        self.stored = self.moved = True
        self.memo = self.saved = None
        return base_range.at

    def record(self, version: Version, parent: bytes, answer: bytes, changes: FlatChanges) -> int:
        """Set a version's unwritten record, replacing any earlier one.  Return the increase in unwritten rows."""
        more = 1 if version.record is None else 0
        record = version.record = pack_record(parent, answer, changes)
        self.tree.weigh(version, record)
        return more

    def forget(self, version: Version) -> int:
        """Discard the record of a version that has left the tree.  Return the change in unwritten rows."""
        more = 0
        self.tree.size -= version.size
        if version is self.added:
            self.added = None
        if version.record is not None:
            version.record = None
            more = -1
        if version.stored:
            if self.gone is None:
                self.gone = set()
            self.gone.add(version.wire)
            more += 1
        return more

    def take_rows(self, headers: list[Row], states: list[Row], records: list[Row], stamp: bytes = b"") -> None:
        """Append the object's unwritten rows to the three lists, and mark it clean.  A value of None deletes a row.

        The lists receive the object's header, the rows of its state, and its version records.  ``stamp`` is the
        prefix of the header (:mod:`layout`).
        """
        tree = self.tree
        prefix = self.prefix
        headers.append((self.header_key, stamp + tree.root.wire + self.history.wire))
        if self.stored_as == IN_ONE_ROW:
            headers.append((key_of(PACKED, self.obj), None))
        if self.apart or self.moved:
            self._take_base_ranges(headers, states)
        saved = self.saved if self.stored else {}
        for key, value in self.rows.items():
            if saved is None or saved.get(key) != value:
                states.append((prefix + key, value))
        self.saved = None if saved is None else _if_small({**saved, **self.rows})
        prefix = self.record_prefix
        for version in tree.versions.values():
            record = version.record
            if record is not None:
                version.record = None
                version.stored = True
                records.append((prefix + version.wire, record))
        for wire in self.gone or ():
            records.append((prefix + wire, None))
        self.gone = None
        self.memo = None
        self.rows.clear()
        self.keys.clear()
        self.added = None
        self.redo = _NOTHING
        self.stored = True
        self.dirty = False
        self.stored_as = AWAKE

    def _take_base_ranges(self, headers: list[Row], states: list[Row]) -> None:
        """Append the row that lists the key ranges of the object's full states, and the others' unwritten rows."""
        self.moved = len(self.apart) > 0 or self.prefix != b"r" + self.header_key[1:]
        headers.append((base_ranges_key(self.obj), pack_base_ranges(self.prefix, self.apart) if self.moved else None))
        for base_range in self.apart:
            states += [(base_range.prefix + key, value) for key, value in base_range.rows.items()]
            base_range.rows.clear()
            base_range.keys.clear()
