"""The notes of a resize say which version of each object the new servers have, and what the old ones list beyond."""

import sqlite3
from collections.abc import Iterable, Iterator
from typing import Final

from qunfs.protocol.model.history import ZERO_TIMESTAMP
from qunfs.protocol.model.news import ID_BYTES, OBJECT_BYTES

UNCOPIED: Final = ZERO_TIMESTAMP.pack()
"""All servers have this version of every object from the start."""

_WORD: Final = 1 << 64
_PAGE: Final = 2048
_SCHEMA: Final = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA cache_size = -32768;
CREATE TABLE IF NOT EXISTS copied (id BLOB PRIMARY KEY, version BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS witness AS SELECT 0 AS count;
CREATE TEMP TABLE listed (id BLOB, version BLOB, servers INTEGER, PRIMARY KEY (id, version)) WITHOUT ROWID;
PRAGMA temp.cache_size = -32768;
PRAGMA temp.journal_mode = OFF;
"""
_LIST: Final = """
INSERT INTO listed SELECT ?1, ?2, ?3 WHERE ?2 > coalesce((SELECT version FROM copied WHERE id = ?1), ?4)
ON CONFLICT (id, version) DO UPDATE SET servers = servers | ?3
"""
_LISTERS: Final = "SELECT id, group_concat(servers) FROM listed WHERE id > ? GROUP BY id ORDER BY id LIMIT ?"


class Notes:
    """A power cut may undo the last notes, which only makes some objects be copied again.  Raises sqlite3.Error."""

    def __init__(self, path: str) -> None:
        self._db = sqlite3.connect(path)
        self._db.executescript(_SCHEMA)

    def take_listed(self, server: int, rows: bytes) -> None:
        """Keep those rows of a server that are later than what was copied."""
        bit = (1 << server) - (_WORD if server == 63 else 0)  # SQLite's integers have a sign.
        starts = range(0, len(rows), OBJECT_BYTES)
        listed = [(rows[at : at + ID_BYTES], rows[at + ID_BYTES : at + OBJECT_BYTES], bit, UNCOPIED) for at in starts]
        with self._db:
            self._db.executemany(_LIST, listed)

    def listers(self) -> Iterator[tuple[int, int]]:
        """Yield each object with the bitmap of the servers that have listed a later version than was copied."""
        after = b""
        while page := self._db.execute(_LISTERS, (after, _PAGE)).fetchall():
            after = page[-1][0]
            for key, masks in page:
                servers = 0
                for mask in masks.split(","):
                    servers |= int(mask) % _WORD
                yield int.from_bytes(key), servers

    def version_of(self, obj: int) -> bytes:
        """Return the old servers' version of an object that the new servers have."""
        row = self._db.execute("SELECT version FROM copied WHERE id = ?", (obj.to_bytes(ID_BYTES),)).fetchone()
        return UNCOPIED if row is None else row[0]

    def witness(self) -> int:
        """Return the count that the new servers had when the last notes were taken."""
        count: int = self._db.execute("SELECT count FROM witness").fetchone()[0]
        return count

    def take_copied(self, versions: Iterable[tuple[int, bytes]], witness: int) -> None:
        """Note what the new servers have acknowledged."""
        rows = [(obj.to_bytes(ID_BYTES), version) for obj, version in versions]
        with self._db:
            self._db.executemany("INSERT OR REPLACE INTO copied VALUES (?, ?)", rows)
            self._db.executemany("DELETE FROM listed WHERE id = ? AND version <= ?", rows)
            self._db.execute("UPDATE witness SET count = ?", (witness,))

    def forget(self) -> None:
        """Have the next run copy everything."""
        with self._db:
            self._db.execute("DELETE FROM copied")
            self._db.execute("UPDATE witness SET count = 0")

    def close(self) -> None:
        self._db.close()
