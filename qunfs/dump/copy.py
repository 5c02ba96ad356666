"""What is to be written, as quorums gave it: the book of a check, with all that an object has.

Each reading has a number, so that it shows which of two objects was read later.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.nfs.types import fattr3
from qunfs.objects.codes import COOKIE_MAX, REPLICATED
from qunfs.objects.directory import is_dot, parse_name
from qunfs.objects.ids import ROOT, is_directory, is_valid
from qunfs.objects.invocation import Refusal
from qunfs.objects.state import Attributes, DirectoryHeader, Entry
from qunfs.scan.namespace_database import Book, State

_SCHEMA: Final = (
    "CREATE TABLE copied (id INTEGER PRIMARY KEY, reading INTEGER NOT NULL, attributes BLOB, target BLOB)",
    "CREATE TABLE xattr (id INTEGER, name BLOB, value BLOB, PRIMARY KEY (id, name)) WITHOUT ROWID",
    "CREATE TABLE tree (id INTEGER PRIMARY KEY, dir INTEGER, name BLOB, depth INTEGER)",
    "CREATE INDEX level ON tree (depth)",
)
_NAMED: Final = """
FROM tree t JOIN entry e ON e.dir = t.id JOIN object o ON o.id = e.obj WHERE o.directory AND o.state = 1
"""
_CHILDREN: Final = f"""
INSERT OR IGNORE INTO tree SELECT e.obj, e.dir, e.name, ? {_NAMED} AND o.parent = e.dir AND t.depth = ?
ORDER BY e.name
"""
_STRAYS: Final = f"""
INSERT OR IGNORE INTO tree SELECT e.obj, e.dir, e.name, -1 {_NAMED} AND o.id NOT IN (SELECT id FROM tree)
ORDER BY o.parent != e.dir, e.dir, e.name
"""
_COOKIE_END: Final = COOKIE_MAX >> 1
"""No directory comes that far; so there is room for others behind."""

_MISCOUNTED: Final = """
SELECT o.id, o.ctime, c.reading FROM object o JOIN copied c USING (id) LEFT JOIN entry e ON e.obj = o.id
WHERE o.state = 1 AND o.id != ? GROUP BY o.id
HAVING count(e.obj) != CASE WHEN o.directory THEN 1 ELSE o.nlink END OR max(o.directory AND o.parent != e.dir)
"""
_HASTY: Final = """
SELECT DISTINCT e.dir FROM object o JOIN copied gone USING (id) JOIN entry e ON e.obj = o.id
JOIN copied named ON named.id = e.dir WHERE o.state IN (2, 3) AND gone.reading >= named.reading
"""


def _can_be(name: bytes, entry: Entry) -> bool:
    """Whether a directory can have such an entry, whatever its cookie."""
    try:
        sound = not is_dot(parse_name(name)) and is_valid(entry.obj) and entry.obj != ROOT
    except Refusal:
        return False
    if entry.cookie >= _COOKIE_END:
        entry.cookie = 0  # it gets another when it is written
    return sound


def _row_of(attributes: fattr3) -> bytes:
    kind, mode, nlink, uid, gid, size, _, rdev, _, _, atime, mtime, ctime, store, generation = attributes
    if attributes.loss or attributes.pause_ms:  # a dump has no place for notes
        rdev = (0, 0)
    holes = attributes.holes
    return Attributes(kind, mode, nlink, uid, gid, size, rdev, atime, mtime, ctime, store, generation, holes).pack()


class Copy(Book):
    """Objects with all their attributes."""

    def __init__(self, n: int) -> None:
        super().__init__(n)
        self.reading = 0
        for statement in _SCHEMA:
            self._db.execute(statement)

    # ---- what was seen

    def settle(self, obj: int, state: State) -> None:
        """An object that is not there, or cannot be read."""
        super().settle(obj, state)
        self._note(obj, None)
        if is_directory(obj):
            self.forget_directory(obj)

    def take_file(self, obj: int, attributes: fattr3) -> None:
        """A file of any type but directory."""
        super().take_file(obj, attributes)
        self._note(obj, _row_of(attributes))

    def take_attributes(self, obj: int, attributes: fattr3) -> None:
        """Later attributes of a file.  Its link count stays, since names are compared with that."""
        nlink = self.number("SELECT nlink FROM object WHERE id = ?", obj)
        row = _row_of(attributes._replace(nlink=nlink))
        self._db.execute("UPDATE copied SET attributes = ? WHERE id = ?", (row, obj))

    def take_directory(self, obj: int, attributes: Attributes, header: DirectoryHeader, torn: bool) -> None:
        """A directory whose entries are here."""
        super().take_directory(obj, attributes, header, torn)
        self._note(obj, attributes.pack())
        if torn:
            self.doubt(obj)

    def take_entries(self, where: int, via: int, entries: Sequence[tuple[bytes, Entry]]) -> None:
        """Entries as there can be; the others are counted when they are written."""
        super().take_entries(where, via, [pair for pair in entries if _can_be(*pair)])

    def take_cookies(self, where: int, cookies: Sequence[tuple[int, bytes]]) -> None:
        """Entries have theirs."""

    def take_target(self, obj: int, target: bytes) -> None:
        """The target of a symlink, or the root of replicated contents."""
        self._db.execute("UPDATE copied SET target = ? WHERE id = ?", (target, obj))

    def take_xattr(self, obj: int, name: bytes, value: bytes) -> None:
        """An extended attribute."""
        self._db.execute("INSERT OR REPLACE INTO xattr VALUES (?, ?, ?)", (obj, name, value))

    def _note(self, obj: int, row: bytes | None) -> None:
        if self.reading:  # before, there is nothing to forget
            self._db.execute("DELETE FROM xattr WHERE id = ?", (obj,))
        self._db.execute("INSERT OR REPLACE INTO copied VALUES (?, ?, ?, NULL)", (obj, self.reading, row))

    def has_roots(self) -> bool:
        """Whether any file has replicated contents other than zeros."""
        query = "SELECT 1 FROM copied c JOIN object o USING (id) WHERE o.store = ? AND length(c.target) LIMIT 1"
        return bool(self.rows(query, REPLICATED))

    # ---- what is to be read again

    def doubt(self, obj: int) -> None:
        """An object that changed while it was read: no later look will find it unchanged."""
        self._db.execute("UPDATE object SET ctime = NULL WHERE id = ?", (obj,))

    def again(self, obj: int) -> None:
        """Have an object read again."""
        self._db.execute("UPDATE object SET state = 0 WHERE id = ?", (obj,))
        if is_directory(obj):
            self.forget_directory(obj)

    def seen_after(self, obj: int, most: int) -> list[tuple[int, int | None]]:
        """The next objects that are there, with the ctime that they had."""
        return self.rows("SELECT id, ctime FROM object WHERE state = 1 AND id > ? ORDER BY id LIMIT ?", obj, most)

    # ---- what does not agree

    def miscounted(self, first: int) -> tuple[set[int], list[tuple[int, int | None]]]:
        """Objects whose names are not as they say, and the directories of these names, if read since a reading.

        The others, with their ctimes, are apart: when nobody has changed those, they are faults.
        """
        fresh: set[int] = set()
        old: list[tuple[int, int | None]] = []
        for obj, ctime, reading in self.rows(_MISCOUNTED, ROOT):
            if reading < first:
                old.append((obj, ctime))
                continue
            fresh.add(obj)
            fresh.update(where for (where,) in self.rows("SELECT DISTINCT dir FROM entry WHERE obj = ?", obj))
        return fresh, old

    def named_before_gone(self) -> list[int]:
        """Directories that were read before something went away that they name."""
        return [where for (where,) in self.rows(_HASTY)]

    # ---- the tree

    def plant(self) -> None:
        """Find the directories that names lead to from the root, each by one name: that in its parent, if it can be."""
        self._db.execute("DELETE FROM tree")
        self._db.execute("INSERT INTO tree VALUES (?, ?, x'', 0)", (ROOT, ROOT))
        depth = 0
        while self._db.execute(_CHILDREN, (depth + 1, depth)).rowcount:
            depth += 1
        while self._db.execute(_STRAYS).rowcount:  # none in a sound namespace
            pass
