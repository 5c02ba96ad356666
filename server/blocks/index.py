"""The SQLite index of each block's position in the log.  It can be rebuilt from the log.

A *place* is a byte position in the log (:mod:`log`), and a *run time* is a reading of :mod:`run_clock`.  A block is
*condemned* while it is marked as garbage.

The table ``blocks`` has the entries, and ``indexed`` the place up to which they cover the log.  Triggers keep four
summaries current: ``owners`` (blocks and bytes by quota owner), ``marks`` (condemned bytes by owner), ``segments``
(blocks by segment) and ``ends`` (the place that each segment's file must reach).  The tables ``losses`` and
``verification`` belong to :mod:`losses`.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.net.blocks.messages import NAMES_MAX, Listed
from qunfs.server.blocks.database import DamagedDatabase, check, open_database
from qunfs.server.blocks.log import HEADER_BYTES, PAGE_BYTES, SEGMENT_BYTES, Record

FILE_NAME: Final = "index.db"
_FOOTPRINT: Final = f"({{}}.size + {HEADER_BYTES + PAGE_BYTES - 1}) / {PAGE_BYTES} * {PAGE_BYTES}"
"""The SQL form of :func:`qunfs.server.blocks.log.footprint`, for the row whose name is filled in."""
_UNMARK: Final = f"UPDATE marks SET bytes = bytes - {_FOOTPRINT.format('old')} WHERE owner = old.owner;"  # noqa: S608
_SCHEMA: Final = f"""
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA journal_mode = TRUNCATE;
PRAGMA synchronous = FULL;
PRAGMA temp_store = MEMORY;
PRAGMA cache_size = -16384;
BEGIN;
CREATE TABLE IF NOT EXISTS blocks (name BLOB PRIMARY KEY, place, size, owner, put_ns, condemned_ns) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS owners (owner INTEGER PRIMARY KEY, blocks, bytes);
CREATE TABLE IF NOT EXISTS segments (segment INTEGER PRIMARY KEY, blocks);
CREATE TABLE IF NOT EXISTS indexed AS SELECT 0 AS place;
CREATE TRIGGER IF NOT EXISTS added AFTER INSERT ON blocks BEGIN
    INSERT INTO owners VALUES (new.owner, 1, {_FOOTPRINT.format("new")})
        ON CONFLICT (owner) DO UPDATE SET blocks = blocks + 1, bytes = bytes + excluded.bytes;
    INSERT INTO segments VALUES (new.place / {SEGMENT_BYTES}, 1)
        ON CONFLICT (segment) DO UPDATE SET blocks = blocks + 1;
END;
CREATE TRIGGER IF NOT EXISTS deleted AFTER DELETE ON blocks BEGIN
    UPDATE owners SET blocks = blocks - 1, bytes = bytes - {_FOOTPRINT.format("old")} WHERE owner = old.owner;
    UPDATE segments SET blocks = blocks - 1 WHERE segment = old.place / {SEGMENT_BYTES};
END;
CREATE TRIGGER IF NOT EXISTS handed_over AFTER UPDATE ON blocks WHEN new.owner != old.owner BEGIN
    UPDATE owners SET blocks = blocks - 1, bytes = bytes - {_FOOTPRINT.format("old")} WHERE owner = old.owner;
    INSERT INTO owners VALUES (new.owner, 1, {_FOOTPRINT.format("new")})
        ON CONFLICT (owner) DO UPDATE SET blocks = blocks + 1, bytes = bytes + excluded.bytes;
END;
CREATE TABLE IF NOT EXISTS marks AS
    SELECT owner, sum({_FOOTPRINT.format("blocks")}) AS bytes FROM blocks WHERE condemned_ns GROUP BY owner;
CREATE UNIQUE INDEX IF NOT EXISTS marks_by_owner ON marks (owner);
CREATE TRIGGER IF NOT EXISTS marked AFTER UPDATE ON blocks WHEN new.condemned_ns BEGIN
    INSERT INTO marks VALUES (new.owner, {_FOOTPRINT.format("new")})
        ON CONFLICT (owner) DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER IF NOT EXISTS unmarked AFTER UPDATE ON blocks WHEN old.condemned_ns BEGIN {_UNMARK} END;
CREATE TRIGGER IF NOT EXISTS collected AFTER DELETE ON blocks WHEN old.condemned_ns BEGIN {_UNMARK} END;
CREATE TABLE IF NOT EXISTS ends AS
    SELECT place / {SEGMENT_BYTES} AS segment, max(place + {_FOOTPRINT.format("blocks")}) AS reach
    FROM blocks GROUP BY segment;
CREATE UNIQUE INDEX IF NOT EXISTS ends_by_segment ON ends (segment);
CREATE TRIGGER IF NOT EXISTS lengthened AFTER INSERT ON blocks BEGIN
    INSERT INTO ends VALUES (new.place / {SEGMENT_BYTES}, new.place + {_FOOTPRINT.format("new")})
        ON CONFLICT (segment) DO UPDATE SET reach = max(reach, excluded.reach);
END;
CREATE TABLE IF NOT EXISTS losses (name BLOB PRIMARY KEY, at) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS verification AS
    SELECT x'' AS name, 0 AS began_ns, at FROM losses WHERE name != x'' ORDER BY at DESC LIMIT 1;
CREATE TABLE IF NOT EXISTS clock AS SELECT 0 AS run_ns;
COMMIT;
"""  # noqa: S608 - built from constants
_SAVE: Final = """INSERT INTO blocks VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (name)
    DO UPDATE SET owner = excluded.owner, put_ns = excluded.put_ns, condemned_ns = excluded.condemned_ns"""


_BEYOND: Final = f"""
DELETE FROM blocks
WHERE place + {_FOOTPRINT.format("blocks")} > (SELECT reach FROM ends WHERE segment = place / {SEGMENT_BYTES})
"""  # noqa: S608 - built from constants


class IndexEntry(NamedTuple):
    """An index entry: a block's log record, and the run times of its last PUT and its garbage mark or 0."""

    record: Record
    put_ns: int
    condemned_ns: int = 0


class Verification(NamedTuple):
    """The progress of a pass that reads all blocks in name order, because one of them was damaged."""

    name: bytes
    """The last name that the pass has reached."""
    began_ns: int
    """A run time that is no earlier than any PUT before the pass began, or 0 if that is unknown."""
    noticed_ns: int
    """The date at which the pass began, or 0 once a scrub that began later has ended."""


class Index:
    """The block index.  Each change is atomic and durable.  Methods may raise sqlite3.Error."""

    def __init__(self, directory: Path) -> None:
        self._db = open_database(directory / FILE_NAME, _SCHEMA)
        self.end: int = self._db.execute("SELECT place FROM indexed").fetchone()[0]
        """Log position up to which records are indexed."""
        self.saved_ns: Final[int] = self._db.execute("SELECT run_ns FROM clock").fetchone()[0]
        """The run time that was stored when the index was opened, or 0."""

    def find(self, name: bytes) -> IndexEntry | None:
        """Return a block's entry, or None if it is not indexed."""
        row = self._db.execute("SELECT * FROM blocks WHERE name = ?", (name,)).fetchone()
        return None if row is None else IndexEntry(Record(*row[:4]), *row[4:])

    def page(self, after: bytes) -> list[Listed]:
        """Return the next page of blocks in name order, starting after the name ``after``."""
        query = "SELECT name, size, condemned_ns FROM blocks WHERE name > ? ORDER BY name LIMIT ?"
        return [Listed(*row) for row in self._db.execute(query, (after, NAMES_MAX))]

    def entries(self, after: bytes, most: int) -> list[IndexEntry]:
        """Return up to ``most`` entries in name order, starting after the name ``after``."""
        rows = self._db.execute("SELECT * FROM blocks WHERE name > ? ORDER BY name LIMIT ?", (after, most))
        entries = [IndexEntry(Record(*row[:4]), *row[4:]) for row in rows]
        if any(entry.record.name <= after for entry in entries):
            raise DamagedDatabase("its rows are out of order")
        return entries

    def latest_put_ns(self) -> int:
        """Return the highest time of a PUT, or 0.  This reads the whole index."""
        return self._db.execute("SELECT max(put_ns) FROM blocks").fetchone()[0] or 0

    def owners(self) -> list[tuple[int, int, int]]:
        """Return the client number, block count and bytes on disk of each client that blocks are charged to."""
        return self._db.execute("SELECT * FROM owners WHERE blocks").fetchall()

    def condemned(self) -> list[tuple[int, int]]:
        """Return each owner's client number and the bytes on disk of its blocks that are marked as garbage."""
        return self._db.execute("SELECT * FROM marks").fetchall()

    def is_empty(self, segment: int) -> bool:
        """Return whether a segment has no blocks left."""
        return self._db.execute("SELECT 1 FROM segments WHERE segment = ? AND blocks", (segment,)).fetchone() is None

    def save(self, entries: Iterable[IndexEntry], end: int, now_ns: int) -> None:
        """Insert or update entries, and record that the log is indexed up to position ``end``.

        The run time ``now_ns`` is saved with them, so that none lies in the future after a restart.
        """
        with self._db:
            self._db.executemany(_SAVE, [(*entry.record, entry.put_ns, entry.condemned_ns) for entry in entries])
            self._db.execute("UPDATE indexed SET place = ?", (end,))
            self._db.execute("UPDATE clock SET run_ns = ?", (now_ns,))
        self.end = end

    def delete(self, records: Iterable[Record]) -> None:
        """Remove the entries of these records."""
        records = list(records)
        with self._db:
            self._db.executemany("DELETE FROM blocks WHERE name = ?", [(record.name,) for record in records])
            self._forget_if_empty({record.place // SEGMENT_BYTES for record in records})

    def expect(self, segments: Iterable[int]) -> None:
        """Record that these segment files must exist and be non-empty, even before their records are indexed."""
        upsert = "INSERT INTO ends VALUES (?1, ?2) ON CONFLICT (segment) DO UPDATE SET reach = ?2 WHERE reach < ?2"
        with self._db:
            self._db.executemany(upsert, [(segment, segment * SEGMENT_BYTES + 1) for segment in segments])

    def lengths(self, first: int = 0, most: int = -1) -> dict[int, int]:
        """Return the minimum length of each segment's file, or of only ``most`` segments from ``first`` on."""
        rows = self._db.execute("SELECT * FROM ends WHERE segment >= ? ORDER BY segment LIMIT ?", (first, most))
        return {segment: reach - segment * SEGMENT_BYTES for segment, reach in rows}

    def cut(self, lengths: Mapping[int, int]) -> None:
        """Remove the entries of blocks that extend beyond the given lengths of their segments."""
        ends = [(segment * SEGMENT_BYTES + length, segment) for segment, length in lengths.items()]
        with self._db:
            self._db.executemany("UPDATE ends SET reach = ? WHERE segment = ?", ends)
            self._db.execute(_BEYOND)
            self._forget_if_empty(lengths)

    def losses(self) -> dict[bytes, int]:
        """Return the saved map from the name of each lost or damaged block to the time at which that was detected."""
        return dict(self._db.execute("SELECT * FROM losses"))

    def verification(self) -> Verification | None:
        """Return the saved progress of the verification, if one is unfinished.

        When the table is created, it gets one if the index lists a damaged block, since nothing has looked for others.
        """
        row = self._db.execute("SELECT * FROM verification").fetchone()
        return None if row is None else Verification(*row)

    def save_losses(self, times: Mapping[bytes, int | None], verification: Verification | None) -> None:
        """Save the time at which each block was found lost or damaged, together with the verification's progress.

        A time of None removes the block's record.
        """
        with self._db:
            self._db.execute("DELETE FROM verification")
            if verification is not None:
                self._db.execute("INSERT INTO verification VALUES (?, ?, ?)", verification)
            self._db.executemany("INSERT OR REPLACE INTO losses VALUES (?, ?)", times.items())
            self._db.executemany("DELETE FROM losses WHERE name = ? AND at IS NULL", [(name,) for name in times])

    def _forget_if_empty(self, segments: Iterable[int]) -> None:
        for segment in segments:
            if self._db.execute("DELETE FROM segments WHERE segment = ? AND NOT blocks", (segment,)).rowcount:
                self._db.execute("DELETE FROM ends WHERE segment = ?", (segment,))

    def check(self) -> None:
        """Read the whole database, and raise sqlite3.DatabaseError if it is damaged."""
        check(self._db, _SCHEMA)

    def close(self) -> None:
        """Close the database."""
        self._db.close()
