"""The temporary SQLite database in which a scan records objects and directory entries, to bound its memory use.

Ids and readdir cookies are unsigned 64-bit integers, but SQLite's are signed.  So a value that is too large to be a
valid id is stored as a negative number.

The table ``object`` has a row for each object that the scan has met.  Its column ``state`` is a :class:`ReadState`, so
``state = 1`` in a query means that the object was read and exists.  ``residue`` is the id modulo the number of servers,
which selects the preferred quorum.  ``torn`` marks a directory that changed while it was read.  ``entry`` holds
directory entries, ``cookie`` each directory's index of readdir cookies, and ``listed`` the ids in the replicas' object
lists.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Any, Final, Self

from qunfs.base.formatting import plain
from qunfs.maintenance.scan.data_loss import FileWithDataLoss
from qunfs.nfs.types import fattr3
from qunfs.objects.ids import ROOT, is_directory, is_valid
from qunfs.objects.state import Attributes, DirectoryHeader, Entry

CACHE_KIB: Final = 64 * 1024
"""Size of SQLite's page cache.  The rest of the database is in a temporary file that ends with the process."""

_DEPTH_MAX: Final = 1 << 12
"""Maximum number of components in a displayed path."""

_LISTED_TOGETHER: Final = 1024

_SCHEMA: Final = """
CREATE TABLE object (
    id INTEGER PRIMARY KEY, residue INTEGER NOT NULL, directory INTEGER NOT NULL, state INTEGER NOT NULL DEFAULT 0,
    via INTEGER NOT NULL, type INTEGER, nlink INTEGER, size INTEGER, ctime INTEGER, store BLOB, loss INTEGER,
    parent INTEGER, next_cookie INTEGER, entries INTEGER, torn INTEGER NOT NULL DEFAULT 0, volume INTEGER);
CREATE INDEX pending ON object (directory, residue) WHERE state = 0;
CREATE TABLE entry (
    dir INTEGER, name BLOB, obj INTEGER, type INTEGER, cookie INTEGER, PRIMARY KEY (dir, name)) WITHOUT ROWID;
CREATE INDEX named ON entry (obj);
CREATE TABLE listed (id INTEGER PRIMARY KEY);
CREATE TABLE cookie (dir INTEGER, cookie INTEGER, name BLOB, PRIMARY KEY (dir, cookie)) WITHOUT ROWID;
"""


class ReadState(IntEnum):
    """The result so far of reading an object during a scan."""

    PENDING = 0
    PRESENT = 1
    ABSENT = 2
    UNREADABLE = 3


def signed(word: int) -> int:
    """Convert an unsigned 64-bit integer to the signed form that SQLite stores."""
    return word - (1 << 64) if word >> 63 else word


class ScanDatabase:
    """A scan's database of objects, directory entries and readdir cookies, as read from quorums.

    An object's ``via`` is the directory through which it was first reached, or 0 if it has not been reached from the
    root.
    """

    _more_schema = ""
    """The script that creates the tables of a subclass."""

    def __init__(self, n: int) -> None:
        self._n = n
        self._db = sqlite3.connect("", isolation_level=None)
        self._db.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        self._db.execute("PRAGMA journal_mode = OFF")
        self._db.executescript(_SCHEMA + self._more_schema)
        # The transaction is never committed, because the data is only needed during the scan.
        self._db.execute("BEGIN")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._db.close()

    def rows(self, query: str, *values: object) -> list[Any]:
        """Return all rows of a query with a small result."""
        return self._db.execute(query, values).fetchall()

    def each(self, query: str, *values: object) -> Iterator[Any]:
        """Return an iterator over the rows of a query.  Do not write to the database while using it."""
        return iter(self._db.execute(query, values))

    def number(self, query: str, *values: object) -> int:
        """Return the result of a query that yields a single number."""
        found: int = self._db.execute(query, values).fetchone()[0]
        return found

    # ---- Objects to read

    def add(self, objects: Iterable[int], via: int) -> None:
        """Queue objects found in the directory ``via``.  One already reached from the root keeps its ``via``."""
        self._db.executemany(
            "INSERT INTO object (id, residue, directory, via) VALUES (?, ?, ?, ?) "
            "ON CONFLICT (id) DO UPDATE SET via = excluded.via WHERE via = 0",
            [(obj, obj % self._n, is_directory(obj), via) for obj in objects],
        )

    def note_listed(self, objects: Sequence[int]) -> None:
        """Record objects that the replicas list."""
        self._db.executemany("INSERT OR IGNORE INTO listed VALUES (?)", [(obj,) for obj in objects])

    def unreached(self) -> Iterator[int]:
        """Yield the listed objects that the walk has not reached.  The caller may :meth:`add` them while iterating."""
        query = (
            "SELECT id FROM listed WHERE id > ? AND id NOT IN (SELECT id FROM object) "
            f"ORDER BY id LIMIT {_LISTED_TOGETHER}"
        )
        after = 0
        while page := self.rows(query, after):
            for (after,) in page:
                yield after

    def pending(self, directories: bool, most: int) -> list[tuple[int, int]]:
        """Return up to ``most`` unread directories or files, grouped by preferred quorum.

        Each is a pair of its id and the directory through which it was reached (``via``).
        """
        return self.rows(
            "SELECT id, via FROM object WHERE state = 0 AND directory = ? ORDER BY residue LIMIT ?", directories, most
        )

    # ---- Recording results

    def settle(self, obj: int, state: ReadState) -> None:
        """Record the state of an object that is absent or unreadable."""
        self._db.execute("UPDATE object SET state = ? WHERE id = ?", (state, obj))

    def take_file(self, obj: int, attributes: fattr3) -> None:
        """Record the attributes of an object that is not a directory."""
        seen = (attributes.type, attributes.nlink, signed(attributes.size), signed(attributes.ctime), attributes.store)
        self._db.execute(
            "UPDATE object SET state = 1, type = ?, nlink = ?, size = ?, ctime = ?, store = ?, loss = ?, volume = ? "
            "WHERE id = ?",
            (*seen, attributes.loss, signed(attributes.extension.volume), obj),
        )

    def take_directory(self, obj: int, attributes: Attributes, header: DirectoryHeader, torn: bool) -> None:
        """Record a directory's attributes and header, after all its entries and cookies.

        ``torn`` is true if the directory changed while it was being read.
        """
        seen = (attributes.type, attributes.nlink, signed(attributes.ctime))
        counted = (signed(header.parent), signed(header.next_cookie), header.entries)
        self._db.execute(
            "UPDATE object SET state = 1, type = ?, nlink = ?, ctime = ?, parent = ?, next_cookie = ?, entries = ?, "
            "torn = ?, volume = ? WHERE id = ?",
            (*seen, *counted, torn, signed(attributes.volume), obj),
        )

    def take_entries(self, where: int, via: int, entries: Sequence[tuple[bytes, Entry]]) -> None:
        """Record entries of the directory ``where``, and queue their objects for reading.

        ``via`` is that of the directory itself.  If it is 0, the entries do not count as reached from the root either.
        """
        self._db.executemany(
            "INSERT OR REPLACE INTO entry VALUES (?, ?, ?, ?, ?)",
            [(where, name, signed(entry.obj), entry.type, signed(entry.cookie)) for name, entry in entries],
        )
        self.add([entry.obj for _, entry in entries if is_valid(entry.obj)], where if via else 0)

    def take_cookies(self, where: int, cookies: Sequence[tuple[int, bytes]]) -> None:
        """Record readdir cookies of the directory ``where``, each with its entry's name."""
        self._db.executemany(
            "INSERT OR REPLACE INTO cookie VALUES (?, ?, ?)",
            [(where, signed(cookie), name) for cookie, name in cookies],
        )

    def forget_directory(self, where: int) -> None:
        """Delete a directory's entries and cookies so that it can be read again.  Its children stay queued."""
        self._db.execute("DELETE FROM entry WHERE dir = ?", (where,))
        self._db.execute("DELETE FROM cookie WHERE dir = ?", (where,))

    # ---- Reporting

    def counts(self) -> tuple[int, int, int]:
        """Return the numbers of directories, of other objects, and of entries."""
        objects = "SELECT count(*) FROM object WHERE state = 1 AND directory = ?"
        return self.number(objects, True), self.number(objects, False), self.number("SELECT count(*) FROM entry")

    def noted_files(self, most: int) -> list[FileWithDataLoss]:
        """Return up to ``most`` of the files that are flagged as having lost data, sorted by path."""
        rows = self.rows("SELECT id, loss FROM object WHERE loss LIMIT ?", most)
        return sorted((FileWithDataLoss(obj, self.path(obj), loss) for obj, loss in rows), key=lambda file: file.path)

    def path(self, obj: int) -> str:
        """Return a printable path of an object, from the root or else from the nearest ancestor without a name."""
        parts: list[str] = []
        seen = set()
        at = obj
        while at != ROOT and at not in seen and len(parts) < _DEPTH_MAX:
            seen.add(at)
            # Prefer the entry through which the object was first reached.
            row = self._db.execute(
                "SELECT e.dir, e.name FROM entry e JOIN object o ON o.id = e.obj WHERE e.obj = ? "
                "ORDER BY e.dir != o.via, e.name LIMIT 1",
                (at,),
            ).fetchone()
            if row is None:
                break
            at = row[0]
            parts.append(printable(row[1]))
        start = "" if at == ROOT else f"#{at:x}"
        return "/".join([start, *reversed(parts)]) or "/"

    def path_of(self, where: int, name: bytes) -> str:
        """Return the printable path of the entry ``name`` in the directory ``where``."""
        return f"{self.path(where).rstrip('/')}/{printable(name)}"


def printable(name: bytes) -> str:
    """Decode a file name, escaping unprintable characters so that it is safe to show in a terminal."""
    text = name.decode(errors="surrogateescape")
    return plain(text.replace("\\", "\\\\"))
