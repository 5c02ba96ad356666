"""A scan keeps what it has seen in a temporary database, so that its memory stays bounded.

Ids and cookies are unsigned 64-bit words, and the database has only signed ones.  So a word that is too large for an id
becomes negative.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from types import TracebackType
from typing import Any, Final, Self

from qunfs.nfs.types import fattr3
from qunfs.objects.ids import ROOT, is_directory, is_valid
from qunfs.objects.state import Attributes, DirectoryHeader, Entry
from qunfs.scan.noted import NotedFile

CACHE_KIB: Final = 64 * 1024
"""The database holds so much in memory.  The rest is in a temporary file that goes away with the process."""

_DEPTH_MAX: Final = 1 << 12
"""A path that is shown has at most so many names."""

_LISTED_TOGETHER: Final = 1024

_SCHEMA: Final = """
CREATE TABLE object (
    id INTEGER PRIMARY KEY, residue INTEGER NOT NULL, directory INTEGER NOT NULL, state INTEGER NOT NULL DEFAULT 0,
    via INTEGER NOT NULL, type INTEGER, nlink INTEGER, size INTEGER, ctime INTEGER, store BLOB, loss INTEGER,
    parent INTEGER, next_cookie INTEGER, entries INTEGER, torn INTEGER NOT NULL DEFAULT 0);
CREATE INDEX pending ON object (directory, residue) WHERE state = 0;
CREATE TABLE entry (
    dir INTEGER, name BLOB, obj INTEGER, type INTEGER, cookie INTEGER, PRIMARY KEY (dir, name)) WITHOUT ROWID;
CREATE INDEX named ON entry (obj);
CREATE TABLE listed (id INTEGER PRIMARY KEY);
CREATE TABLE cookie (dir INTEGER, cookie INTEGER, name BLOB, PRIMARY KEY (dir, cookie)) WITHOUT ROWID;
"""


class State(IntEnum):
    """An object's state says what the scan has found out about it."""

    PENDING = 0
    PRESENT = 1
    ABSENT = 2
    UNREADABLE = 3
    PUT_OFF = 4


def signed(word: int) -> int:
    """Return a 64-bit word as the database holds it."""
    return word - (1 << 64) if word >> 63 else word


class Book:
    """The book is a scan's database.  It has objects, entries and cookies as quorums gave them.

    An object's ``via`` is the directory that first led to it, or 0 if it has not been reached from the root.
    """

    def __init__(self, n: int) -> None:
        self._n = n
        self._db = sqlite3.connect("", isolation_level=None)
        self._db.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        self._db.execute("PRAGMA journal_mode = OFF")
        self._db.executescript(_SCHEMA)
        self._db.execute("BEGIN")  # one transaction that nobody commits: nothing is to outlive the check

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._db.close()

    def rows(self, query: str, *values: object) -> list[Any]:
        """Return all rows of a query that gives few."""
        return self._db.execute(query, values).fetchall()

    def each(self, query: str, *values: object) -> Iterator[Any]:
        """Yield the rows of a query one by one.  Nothing may be written meanwhile."""
        return iter(self._db.execute(query, values))

    def number(self, query: str, *values: object) -> int:
        """Return the one number that a query gives."""
        found: int = self._db.execute(query, values).fetchone()[0]
        return found

    # ---- what is to be looked at

    def add(self, objects: Iterable[int], via: int) -> None:
        """Add objects that are to be read.  One that was reached from the root keeps its ``via``."""
        self._db.executemany(
            "INSERT INTO object (id, residue, directory, via) VALUES (?, ?, ?, ?) "
            "ON CONFLICT (id) DO UPDATE SET via = excluded.via WHERE via = 0",
            [(obj, obj % self._n, is_directory(obj), via) for obj in objects],
        )

    def note_listed(self, objects: Sequence[int]) -> None:
        """Record objects that the replicas list."""
        self._db.executemany("INSERT OR IGNORE INTO listed VALUES (?)", [(obj,) for obj in objects])

    def unreached(self) -> Iterator[int]:
        """Yield the listed objects that no name has led to.  The caller may add them meanwhile."""
        query = (
            "SELECT id FROM listed WHERE id > ? AND id NOT IN (SELECT id FROM object) "
            f"ORDER BY id LIMIT {_LISTED_TOGETHER}"
        )
        after = 0
        while page := self.rows(query, after):
            for (after,) in page:
                yield after

    def pending(self, directories: bool, most: int) -> list[tuple[int, int]]:
        """Return id and ``via`` of objects that are to be read, ordered by their preferred quorums."""
        return self.rows(
            "SELECT id, via FROM object WHERE state = 0 AND directory = ? ORDER BY residue LIMIT ?", directories, most
        )

    # ---- what was seen

    def settle(self, obj: int, state: State) -> None:
        """Record the state of an object that is absent or unreadable."""
        self._db.execute("UPDATE object SET state = ? WHERE id = ?", (state, obj))

    def take_file(self, obj: int, attributes: fattr3) -> None:
        """Record a file of any type but directory."""
        seen = (attributes.type, attributes.nlink, signed(attributes.size), signed(attributes.ctime), attributes.store)
        self._db.execute(
            "UPDATE object SET state = 1, type = ?, nlink = ?, size = ?, ctime = ?, store = ?, loss = ? WHERE id = ?",
            (*seen, attributes.loss, obj),
        )

    def take_directory(self, obj: int, attributes: Attributes, header: DirectoryHeader, torn: bool) -> None:
        """Record a directory whose entries and cookies are all recorded.

        ``torn`` says that it changed while it was read.
        """
        seen = (attributes.type, attributes.nlink, signed(attributes.ctime))
        counted = (signed(header.parent), signed(header.next_cookie), header.entries)
        self._db.execute(
            "UPDATE object SET state = 1, type = ?, nlink = ?, ctime = ?, parent = ?, next_cookie = ?, entries = ?, "
            "torn = ? WHERE id = ?",
            (*seen, *counted, torn, obj),
        )

    def take_entries(self, where: int, via: int, entries: Sequence[tuple[bytes, Entry]]) -> None:
        """Record entries of a directory, and add their objects to those that are to be read."""
        self._db.executemany(
            "INSERT OR REPLACE INTO entry VALUES (?, ?, ?, ?, ?)",
            [(where, name, signed(entry.obj), entry.type, signed(entry.cookie)) for name, entry in entries],
        )
        self.add([entry.obj for _, entry in entries if is_valid(entry.obj)], where if via else 0)

    def take_cookies(self, where: int, cookies: Sequence[tuple[int, bytes]]) -> None:
        """Record cookies of a directory."""
        self._db.executemany(
            "INSERT OR REPLACE INTO cookie VALUES (?, ?, ?)",
            [(where, signed(cookie), name) for cookie, name in cookies],
        )

    def forget_directory(self, where: int) -> None:
        """Drop a directory's entries and cookies, to read it again.  Its objects are still to be read."""
        self._db.execute("DELETE FROM entry WHERE dir = ?", (where,))
        self._db.execute("DELETE FROM cookie WHERE dir = ?", (where,))

    # ---- for people

    def counts(self) -> tuple[int, int, int]:
        """Return the numbers of directories, of other objects, and of entries."""
        objects = "SELECT count(*) FROM object WHERE state = 1 AND directory = ?"
        return self.number(objects, True), self.number(objects, False), self.number("SELECT count(*) FROM entry")

    def noted_files(self, most: int) -> list[NotedFile]:
        """Return at most so many of the files that carry a note of lost bytes, sorted by path."""
        rows = self.rows("SELECT id, loss FROM object WHERE loss LIMIT ?", most)
        return sorted((NotedFile(obj, self.path(obj), loss) for obj, loss in rows), key=lambda file: file.path)

    def path(self, obj: int) -> str:
        """Return a path of an object.  It starts at the root, or else at the nearest object without a name."""
        parts: list[str] = []
        seen = set()
        at = obj
        while at != ROOT and at not in seen and len(parts) < _DEPTH_MAX:
            seen.add(at)
            # the way that it was reached on, or any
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
        """Return the path of an entry."""
        return f"{self.path(where).rstrip('/')}/{printable(name)}"


def printable(name: bytes) -> str:
    """Return a name without control characters, so that a terminal can show it."""
    text = name.decode(errors="surrogateescape")
    return "".join(c if c.isprintable() and c != "\\" else repr(c)[1:-1] for c in text)
