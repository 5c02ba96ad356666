"""A temporary database lists the blocks that files name, so that memory stays bounded.

A block is noted once for each depth at which it occurs.  So a tree whose children are all alike costs one node for each
level, and a block that is one file's data still has its children found where it is another file's node.  The top of a
stack of pieces has a depth of its own (``tree.split``).
"""

# ruff: noqa: S608 - only our own names of tables go into statements

from collections.abc import Iterable, Iterator
from typing import Final

from qunfs.blocks import tree
from qunfs.blocks.names import HOLE
from qunfs.scan.namespace_database import Book

_SCHEMA: Final = (
    "CREATE TABLE root (name BLOB, depth INTEGER, id INTEGER, PRIMARY KEY (name, depth, id)) WITHOUT ROWID",
    """CREATE TABLE block (name BLOB, depth INTEGER, parent BLOB, above INTEGER,
        PRIMARY KEY (name, depth, parent, above)) WITHOUT ROWID""",
    "CREATE INDEX node ON block (depth, name) WHERE depth > 0",
    "CREATE TABLE lost (name BLOB, depth INTEGER, PRIMARY KEY (name, depth)) WITHOUT ROWID",
    "CREATE TABLE local (id INTEGER PRIMARY KEY)",
    "CREATE TABLE unsettled (id INTEGER PRIMARY KEY)",
)
_HURT: Final = """
WITH RECURSIVE hurt (name, depth) AS (
    SELECT name, depth FROM lost UNION SELECT b.parent, b.above FROM hurt JOIN block b USING (name, depth))
SELECT DISTINCT id FROM hurt JOIN root USING (name, depth) ORDER BY id LIMIT ?
"""
_IDS_TOGETHER: Final = 1024


class Inventory(Book):
    """An inventory is a scan's database with roots and blocks added."""

    def __init__(self, n: int) -> None:
        super().__init__(n)
        for statement in _SCHEMA:
            self._db.execute(statement)

    def take_root(self, obj: int, root: bytes) -> None:
        depth, name = tree.split(root)
        self._db.execute("INSERT OR IGNORE INTO root VALUES (?, ?, ?)", (name, depth, obj))
        self.take_blocks([name], depth, HOLE)

    def take_local(self, obj: int) -> None:
        """Record a file whose contents are in some client's folder."""
        self._db.execute("INSERT OR IGNORE INTO local VALUES (?)", (obj,))

    def take_unsettled(self, obj: int) -> None:
        """Record an object whose last update may be half done."""
        self._db.execute("INSERT OR IGNORE INTO unsettled VALUES (?)", (obj,))

    def take_blocks(self, names: Iterable[bytes], depth: int, parent: bytes) -> None:
        self.take_named([(depth, name) for name in names], parent, depth + 1)

    def take_named(self, named: Iterable[tuple[int, bytes]], parent: bytes, above: int) -> None:
        """Record the depths and names of the blocks that a parent at the depth ``above`` names."""
        rows = [(name, depth, parent, above) for depth, name in set(named) if name != HOLE]
        self._db.executemany("INSERT OR IGNORE INTO block VALUES (?, ?, ?, ?)", rows)

    def take_lost(self, name: bytes) -> None:
        """Record a block that is of no use to any file."""
        self._db.execute("INSERT OR IGNORE INTO lost SELECT name, depth FROM block WHERE name = ?", (name,))

    def take_bad_node(self, name: bytes, depth: int) -> None:
        """Record a block that is no valid node, although it may be good data of another file."""
        self._db.execute("INSERT OR IGNORE INTO lost VALUES (?, ?)", (name, depth))

    def ids(self, table: str, together: int = _IDS_TOGETHER) -> Iterator[list[int]]:
        """Yield pages of the objects that are ``listed``, ``local`` or ``unsettled``."""
        after = 0
        while page := self.rows(f"SELECT id FROM {table} WHERE id > ? ORDER BY id LIMIT ?", after, together):
            (after,) = page[-1]
            yield [obj for (obj,) in page]

    def names(self, together: int, depth: int | None = None) -> Iterator[list[bytes]]:
        """Yield pages of all blocks, or of the nodes at a depth."""
        which = "" if depth is None else f"depth > 0 AND depth = {depth} AND"
        query, after = f"SELECT DISTINCT name FROM block WHERE {which} name > ? ORDER BY name LIMIT ?", b""
        while page := self.rows(query, after, together):
            (after,) = page[-1]
            yield [name for (name,) in page]

    def is_named(self, name: bytes) -> bool:
        return bool(self.rows("SELECT 1 FROM block WHERE name = ? LIMIT 1", name))

    def depth(self) -> int:
        """Return the depth of the deepest tree."""
        return self.number(f"SELECT coalesce(max(depth % {tree.STACKED}), 0) FROM root")

    def count(self, table: str) -> int:
        return self.number(f"SELECT count(*) FROM {table}")

    def blocks(self) -> int:
        return self.number("SELECT count(DISTINCT name) FROM block")

    def hurt(self, most: int) -> list[int]:
        """Return at most so many of the files that lack a block, or all of them for -1."""
        return [obj for (obj,) in self.rows(_HURT, most)]
