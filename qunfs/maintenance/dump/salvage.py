"""Make a dump from the stores of stopped replicas.

Each store's versions go into a temporary database, in which equal ones share their rows.  :mod:`version_choice` then
chooses among them, and the tree is repaired and written like any other dump.

In the database, ``offer`` has a row for each version that a disk holds (see :class:`.version_choice.Offer`), ``row``
has the versions' contents, and ``doubt`` has the objects to report as missing or uncertain.
"""

import sqlite3
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import islice
from typing import Final

import msgpack

from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.version_choice import Choice, Disk, Offer, Version, VersionChooser
from qunfs.maintenance.scan.namespace_database import ReadState, signed
from qunfs.objects import state as layout
from qunfs.objects.ids import ROOT, is_directory, is_valid, type_of
from qunfs.objects.own_type_ids import OWN_TYPE, is_own
from qunfs.objects.writer_notes import loss_note_only
from qunfs.protocol.model.errors import DataLost, ObjectReaped, QunfsError
from qunfs.protocol.model.history import ZERO, parse_candidate_untrusted
from qunfs.protocol.model.methods import FINAL_KEY, TYPE_KEY
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica import duplicate_requests
from qunfs.protocol.store.interface import StoreView, compare, patched
from qunfs.protocol.store.object_cache import Genesis

_PAGE: Final = 256
_ID_END: Final = 1 << 64
"""The modulus that turns SQLite's signed integers back into ids."""
_SHOWN_MAX: Final = 50
"""Maximum number of paths that are reported for each kind of doubt."""
_SCHEMA: Final = """
PRAGMA journal_mode = OFF; PRAGMA cache_size = -16384;
CREATE TABLE offer (obj, disk, record, digest, is_base, is_final, PRIMARY KEY (obj, disk, is_base)) WITHOUT ROWID;
CREATE TABLE row (obj, digest, key, value, PRIMARY KEY (obj, digest, key)) WITHOUT ROWID;
CREATE TABLE doubt (kind, obj, PRIMARY KEY (kind, obj)) WITHOUT ROWID;
"""
MISSING = "missing"
ONE_WORD = "not confirmed by enough servers"
RIVALS = "merged from rival updates"

Row = tuple[bytes, bytes]
Piece = tuple[int, bytes, list[Row], tuple[bytes, bool, bool] | None]
"""An object, a version's digest and a page of its rows.  The last piece has the rest of its :class:`Offer` instead."""


def pieces_of(store: StoreView, on_damage: Callable[[], None]) -> Iterator[Piece]:
    """Yield the versions in all histories of a store.  Raises DataLost or any other error if it cannot be listed."""
    after = 0
    has_more = True
    while has_more:
        page, has_more = store.histories(after, _PAGE)
        for obj, _ in page:
            if obj <= after:
                raise DataLost("its objects are out of order")
            after = obj
            try:
                yield from _pieces_of_object(store, obj)
            except ObjectReaped:
                yield obj, b"", [], (ZERO.wire, True, True)
            except QunfsError, ValueError, TypeError, LookupError, struct.error:
                on_damage()


def _pieces_of_object(store: StoreView, obj: int) -> Iterator[Piece]:
    history = store.history(obj)
    for record in {one.src: one for one in (history.head, history.base) if one != ZERO}.values():
        state = store.open(obj, record.src)
        hashing = sha256()
        for number, row in enumerate(state.scan(), 1):
            hashing.update(msgpack.packb(row))
            if number % _PAGE == 0:
                yield obj, b"", [], None  # Show that a large object is making progress.
        rows = state.scan()
        digest = hashing.digest()
        while page := list(islice(rows, _PAGE)):
            yield obj, digest, page, None
        yield obj, digest, [], (record.wire, record is history.base, state.get(FINAL_KEY) is not None)


class Salvage:
    """A temporary database of the versions on several disks."""

    def __init__(self, quorums: QuorumSystem, genesis: Genesis) -> None:
        self._quorums = quorums
        self._genesis = genesis
        self._db = sqlite3.connect("")
        self._db.executescript(_SCHEMA)

    def close(self) -> None:
        self._db.close()

    def take(self, disk: int, piece: Piece) -> None:
        """Record a piece that was read from a disk."""
        unsigned_id, digest, rows, offer = piece
        obj = signed(unsigned_id)
        if offer is not None:
            self._db.execute("REPLACE INTO offer VALUES (?, ?, ?, ?, ?, ?)", (obj, disk, offer[0], digest, *offer[1:]))
        elif not self._db.execute("SELECT 1 FROM offer WHERE obj = ? AND digest = ?", (obj, digest)).fetchall():
            self._db.executemany("REPLACE INTO row VALUES (?, ?, ?, ?)", [(obj, digest, *row) for row in rows])

    def groups(self, count: int) -> list[set[int]]:
        """Partition ``count`` disks so that those with a version in common are in one group."""
        groups = [{disk} for disk in range(count)]
        query = "SELECT DISTINCT group_concat(disk) FROM offer WHERE record != ? GROUP BY obj, record"
        for (text,) in self._db.execute(query, (ZERO.wire,)):
            holders = set(map(int, text.split(",")))
            joined = holders.union(*(group for group in groups if group & holders))
            groups = [joined, *(group for group in groups if not group & holders)]
        return groups

    def updated_us(self, disk: int, obj: int) -> int:
        """Return the latest time in an object's duplicate cache on a disk, or 0 if the disk lacks the object."""
        query = "SELECT key, value FROM offer JOIN row USING (obj, digest) WHERE obj = ? AND disk = ?"
        latest = 0
        for key, value in self._db.execute(query, (signed(obj), disk)):
            with suppress(struct.error):
                if key.startswith(duplicate_requests.ENTRIES):
                    latest = max(latest, duplicate_requests.stamp_of(value))
                elif key.startswith(duplicate_requests.HORIZONS):
                    latest = max(latest, *duplicate_requests.STAMP.unpack(value))
        return latest

    def retain(self, disks: Sequence[int], count: int) -> None:
        """Keep only some of ``count`` disks, given in rising order, and number them from 0."""
        self._db.executemany("DELETE FROM offer WHERE disk = ?", [(one,) for one in range(count) if one not in disks])
        moves = [(new, old) for new, old in enumerate(disks) if new != old]
        self._db.executemany("UPDATE offer SET disk = ? WHERE disk = ?", moves)

    def chooser(self, disks: Sequence[Disk]) -> VersionChooser:
        """Return the chooser among the recorded versions.  ``disks`` is indexed by the numbers given to ``take``."""

        def offers(obj: int) -> list[Offer]:
            found = self._db.execute("SELECT * FROM offer WHERE obj = ?", (signed(obj),))
            return [Offer(disk, parse_candidate_untrusted(wire)[0], *rest) for _, disk, wire, *rest in found]

        chooser = VersionChooser(self._quorums, disks, offers)
        objects = self._db.execute("SELECT DISTINCT obj FROM offer")
        if chooser.is_complete and any(chooser.has_gap(obj % _ID_END) for (obj,) in objects):
            return VersionChooser(self._quorums, [disk._replace(is_damaged=True) for disk in disks], offers)
        return chooser

    def rows(self, obj: int, choice: Choice) -> Iterator[Row]:
        """Yield the chosen state of an object.  The changes of rival versions are all applied."""
        first, *rivals = choice.versions
        changes = {
            key: new for one in rivals for key, _, new in compare(self._of(obj, choice.parent), self._of(obj, one))
        }
        return patched(self._of(obj, first), 0, sorted(changes.items()))

    def _of(self, obj: int, version: Version | None) -> Iterator[Row]:
        if version is None:
            return iter(sorted(self._genesis.get(obj, {}).items()))
        query = "SELECT key, value FROM row WHERE obj = ? AND digest = ? ORDER BY key"
        return self._db.execute(query, (signed(obj), version.digest))

    def fill(self, copy: NamespaceCopy, chooser: VersionChooser, on_progress: Callable[[str], None]) -> int:
        """Fill the database from which a dump is written.  Return how many objects had to be given a new name."""
        for count, (obj,) in enumerate(self._db.execute("SELECT DISTINCT obj FROM offer ORDER BY obj")):
            if is_valid(obj):
                self._restore(copy, chooser, obj, False)
            elif is_own(obj % _ID_END):
                self._restore_own(copy, chooser, obj % _ID_END)
            on_progress(f"{count} objects compared")
        if not copy.rows("SELECT 1 FROM object WHERE id = ? AND state = 1", ROOT):
            copy.take_rows(ROOT, _as_dumped(ROOT, self._of(ROOT, None)))
        while named := copy.pending(True, _PAGE) or copy.pending(False, _PAGE):
            for obj, _ in named:
                is_named = bool(copy.rows("SELECT 1 FROM entry WHERE obj = ? LIMIT 1", obj))
                if not (is_named and self._restore(copy, chooser, obj, True)):
                    copy.settle(obj, ReadState.ABSENT)
        for (obj,) in copy.each("SELECT obj FROM entry JOIN object o ON o.id = obj WHERE state != 1"):
            self._doubt(MISSING, obj)
        return copy.set_aside()

    def _restore(self, copy: NamespaceCopy, chooser: VersionChooser, obj: int, is_named: bool) -> bool:
        """Put an object's chosen state into the copy, and return whether it is that of a file or directory."""
        choice = chooser.choose(obj, is_named)
        if all(version.is_final for version in choice.versions):
            return False
        with suppress(ValueError, OverflowError, struct.error):  # Rows that only one disk has may be anything.
            copy.take_rows(obj, _as_dumped(obj, self.rows(obj, choice)))
        if not copy.rows("SELECT 1 FROM object WHERE id = ? AND state = 1", obj):
            copy.again(obj)
            return False
        if not all(chooser.is_agreed(version.holders) for version in choice.versions):
            self._doubt(ONE_WORD, obj)
        if len(choice.versions) > 1:
            self._doubt(RIVALS, obj)
        return True

    def _restore_own(self, copy: NamespaceCopy, chooser: VersionChooser, obj: int) -> None:
        """Put a user-defined object into the copy.  Rivals are not merged, as no method would have made that state."""
        versions = chooser.choose(obj).versions
        if not versions or (TYPE_KEY, OWN_TYPE.encode()) not in self._of(obj, versions[0]):
            return
        copy.take_own_rows((obj, key, value) for key, value in self._of(obj, versions[0]))
        if len(versions) > 1 or not chooser.is_agreed(versions[0].holders):
            self._doubt(ONE_WORD, obj)

    def _doubt(self, kind: str, obj: int) -> None:
        self._db.execute("REPLACE INTO doubt VALUES (?, ?)", (kind, signed(obj)))

    def doubts(self, copy: NamespaceCopy) -> list[str]:
        """Return lines that name the objects that are missing or uncertain."""
        lines = []
        for kind, count in self._db.execute("SELECT kind, count(*) FROM doubt GROUP BY kind"):
            some = self._db.execute("SELECT obj FROM doubt WHERE kind = ? LIMIT ?", (kind, _SHOWN_MAX))
            lines += sorted(f"{kind}: {_name_of(copy, obj % _ID_END)}" for (obj,) in some)
            if count > _SHOWN_MAX:
                lines.append(f"{kind}: {count - _SHOWN_MAX} more")
        return lines


def _name_of(copy: NamespaceCopy, obj: int) -> str:
    return f"object {obj:016x} of your own type" if is_own(obj) else copy.path(obj)


def _as_dumped(obj: int, rows: Iterable[Row]) -> Iterator[Row]:
    """Yield the rows that a dump takes of an object: none unless it has the type that its id implies."""
    is_typed = False
    for key, value in rows:
        if key == TYPE_KEY:
            is_typed = value == type_of(obj).encode()
        elif is_typed and key == layout.ATTRIBUTES_ROW:
            yield key, loss_note_only(layout.unpack_attributes(value)).pack()
        elif is_typed and (is_directory(obj) or not key.startswith((layout.DIRECTORY_ROW, layout.ENTRY_ROWS))):
            yield key, value
