"""Track the copied version of each object, and the later versions that servers have listed.

The table ``copied`` has the version of each object in the copy.  ``listed`` has each later version that a change feed
has named, with the bitmap of the servers that named it.  Its column ``is_open`` is cleared when
:meth:`CopyProgress.pending` rejects the object, and is set when the object is listed again.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from qunfs.protocol.model.change_feed_pages import ID_BYTES, OBJECT_BYTES
from qunfs.protocol.model.history import ZERO_TIMESTAMP

UNCOPIED: Final = ZERO_TIMESTAMP.pack()
"""The initial version, which all servers have of every object.  It stands for "not copied yet"."""

_WORD: Final = 1 << 64
_PAGE: Final = 2048
_DURABLE: Final = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;"
_VOLATILE: Final = "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA locking_mode = EXCLUSIVE;"
_SCHEMA: Final = """
PRAGMA cache_size = -32768;
CREATE TABLE IF NOT EXISTS copied (id BLOB PRIMARY KEY, version BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS witness AS SELECT 0 AS count;
CREATE TEMP TABLE listed (id BLOB, version BLOB, servers, is_open, PRIMARY KEY (id, version)) WITHOUT ROWID;
CREATE INDEX temp.open ON listed (id) WHERE is_open;
PRAGMA temp.cache_size = -32768;
PRAGMA temp.journal_mode = OFF;
"""
_LIST: Final = """
INSERT INTO listed SELECT ?1, ?2, ?3, 1 WHERE ?2 > coalesce((SELECT version FROM copied WHERE id = ?1), ?4)
ON CONFLICT (id, version) DO UPDATE SET servers = servers | ?3, is_open = 1
"""
_LISTERS: Final = """
SELECT id, group_concat(servers) FROM listed
WHERE id IN (SELECT id FROM listed INDEXED BY open WHERE is_open AND id > ? ORDER BY id LIMIT ?) GROUP BY id ORDER BY id
"""


class CopyProgress:
    """An SQLite database of copied and pending object versions.  Methods may raise sqlite3.Error.

    A power cut may undo the latest records, which only causes some objects to be copied again.
    """

    def __init__(self, path: str, is_durable: bool = True) -> None:
        self.db = sqlite3.connect(path)
        self.db.executescript((_DURABLE if is_durable else _VOLATILE) + _SCHEMA)

    def take_listed(self, server: int, rows: bytes) -> None:
        """Record the entries of a server's change feed whose versions are later than the copied ones."""
        bit = (1 << server) - (_WORD if server == 63 else 0)  # SQLite's integers are signed.
        starts = range(0, len(rows), OBJECT_BYTES)
        listed = [(rows[at : at + ID_BYTES], rows[at + ID_BYTES : at + OBJECT_BYTES], bit, UNCOPIED) for at in starts]
        with self.db:
            self.db.executemany(_LIST, listed)

    def pending(self, is_due: Callable[[int, int], bool]) -> Iterator[int]:
        """Yield the objects with uncopied versions for which ``is_due(obj, servers)`` is true.

        ``servers`` is the bitmap of the servers that list a later version than was copied.  Rejected objects are
        skipped until they are listed again, so that ids invented by a liar do not slow later passes.
        """
        after = b""
        while page := self.db.execute(_LISTERS, (after, _PAGE)).fetchall():
            after = page[-1][0]
            for key, masks in page:
                servers = 0
                for mask in masks.split(","):
                    servers |= int(mask) % _WORD
                if is_due(int.from_bytes(key), servers):
                    yield int.from_bytes(key)
                else:
                    self.db.execute("UPDATE listed SET is_open = 0 WHERE id = ?", (key,))
        self.db.commit()

    def listers_of(self, obj: int, version: bytes) -> int:
        """Return the bitmap of the servers whose change feeds list this still uncopied version of an object."""
        query = "SELECT servers FROM listed WHERE id = ? AND version = ?"
        return sum(servers % _WORD for (servers,) in self.db.execute(query, (obj.to_bytes(ID_BYTES), version)))

    def listed_by(self, server: int, most: int) -> bytes:
        """Return up to ``most`` of a server's uncopied feed entries, in the format of :meth:`take_listed`."""
        query = "SELECT id, version FROM listed WHERE servers >> ? & 1 LIMIT ?"
        return b"".join(key + version for key, version in self.db.execute(query, (server, most)))

    def forget_listed(self, first: int, last: int) -> None:
        """Discard the feed entries for the ids from ``first`` to ``last`` inclusive."""
        bounds = first.to_bytes(ID_BYTES), last.to_bytes(ID_BYTES)
        self.db.execute("DELETE FROM listed WHERE id BETWEEN ? AND ?", bounds)

    def version_of(self, obj: int) -> bytes:
        """Return the version of an object that was copied."""
        row = self.db.execute("SELECT version FROM copied WHERE id = ?", (obj.to_bytes(ID_BYTES),)).fetchone()
        return UNCOPIED if row is None else row[0]

    def witness(self) -> int:
        """Return the counter value saved by the last :meth:`take_copied`.

        A resize keeps the counter on the new servers, and a lower value there shows that they have lost copied data.
        """
        count: int = self.db.execute("SELECT count FROM witness").fetchone()[0]
        return count

    def take_copied(self, versions: Iterable[tuple[int, bytes]], witness: int) -> None:
        """Record that these object versions have been copied, and the new servers' counter value (:meth:`witness`)."""
        rows = [(obj.to_bytes(ID_BYTES), version) for obj, version in versions]
        with self.db:
            self.db.executemany("INSERT OR REPLACE INTO copied VALUES (?, ?)", rows)
            self.db.executemany("DELETE FROM listed WHERE id = ? AND version <= ?", rows)
            self.db.executemany("UPDATE listed SET is_open = 1 WHERE id = ?", [row[:1] for row in rows])
            self.db.execute("UPDATE witness SET count = ?", (witness,))

    def forget(self) -> None:
        """Discard all records, so that the next run copies everything."""
        with self.db:
            self.db.execute("DELETE FROM copied")
            self.db.execute("DELETE FROM listed")
            self.db.execute("UPDATE witness SET count = 0")

    def close(self) -> None:
        self.db.close()
