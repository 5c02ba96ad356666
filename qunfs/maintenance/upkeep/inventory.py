"""A temporary database of the blocks that files refer to, kept on disk to bound memory use.

A block is recorded once for each depth at which it occurs in a file's hash tree.  So a tree whose children are all
identical costs one node per level, and a block that is data in one file still has its children followed where it is a
node of another file.  The newest block of a stack of delta blocks has its own depth value (``tree.split``).

The table ``root`` has each file's top block, and ``block`` has each block with its parent, whose depth is ``above``.
``home`` maps a block to the volume that is charged for it.  The methods that fill the other tables describe them.
"""

# ruff: noqa: S608 - only constant table names are interpolated into statements

from collections.abc import Iterable, Iterator
from typing import Final

from qunfs.client.blocks import tree
from qunfs.maintenance.scan.namespace_database import ScanDatabase
from qunfs.net.blocks.names import HOLE

_SCHEMA: Final = """
CREATE TABLE root (name BLOB, depth INTEGER, id INTEGER, PRIMARY KEY (name, depth, id)) WITHOUT ROWID;
CREATE TABLE block (name BLOB, depth INTEGER, parent BLOB, above INTEGER,
    PRIMARY KEY (name, depth, parent, above)) WITHOUT ROWID;
CREATE INDEX node ON block (depth, name) WHERE depth > 0;
CREATE TABLE lost (name BLOB, depth INTEGER, PRIMARY KEY (name, depth)) WITHOUT ROWID;
CREATE TABLE home (name BLOB PRIMARY KEY, volume BLOB) WITHOUT ROWID;
CREATE TABLE changed (name BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE local (id INTEGER PRIMARY KEY);
CREATE TABLE unsettled (id INTEGER PRIMARY KEY);
"""
_DAMAGED_FILES: Final = """
WITH RECURSIVE hurt (name, depth) AS (
    SELECT name, depth FROM lost UNION SELECT b.parent, b.above FROM hurt JOIN block b USING (name, depth))
SELECT DISTINCT id FROM hurt JOIN root USING (name, depth) ORDER BY id LIMIT ?
"""
_IDS_TOGETHER: Final = 1024


class BlockInventory(ScanDatabase):
    """A scan database with additional tables for the files' roots and blocks."""

    _more_schema = _SCHEMA

    def take_root(self, obj: int, root: bytes, volume: int = 0) -> None:
        """Record a file's root hash, and the volume in which the file lies, if any."""
        depth, name = tree.split(root)
        self._db.execute("INSERT OR IGNORE INTO root VALUES (?, ?, ?)", (name, depth, obj))
        self.take_blocks([name], depth, HOLE)
        self._take_volume([name], volume)

    def take_local(self, obj: int) -> None:
        """Record a file whose contents are in a client's local contents folder, and not on the block servers."""
        self._db.execute("INSERT OR IGNORE INTO local VALUES (?)", (obj,))

    def unlist_local(self) -> None:
        """Remove the files in the table ``local`` from the table ``listed``."""
        self._db.execute("DELETE FROM listed WHERE id IN (SELECT id FROM local)")

    def take_unsettled(self, obj: int) -> None:
        """Record an object whose last update may be half done."""
        self._db.execute("INSERT OR IGNORE INTO unsettled VALUES (?)", (obj,))

    def take_blocks(self, names: Iterable[bytes], depth: int, parent: bytes) -> None:
        self.take_named([(depth, name) for name in names], parent, depth + 1)

    def take_named(self, named: Iterable[tuple[int, bytes]], parent: bytes, above: int) -> None:
        """Record the children, each as depth and name, of the block ``parent`` at depth ``above``."""
        rows = [(name, depth, parent, above) for depth, name in set(named) if name != HOLE]
        self._db.executemany("INSERT OR IGNORE INTO block VALUES (?, ?, ?, ?)", rows)
        if parent != HOLE:
            self._take_volume((row[0] for row in rows), self.volume_of(parent))
            if self.is_changed(parent):
                self.take_changed(row[0] for row in rows)

    def take_changed(self, names: Iterable[bytes]) -> None:
        """Record blocks of recently changed files.  Their children are added as the trees are read."""
        self._db.executemany("INSERT OR IGNORE INTO changed VALUES (?)", [(name,) for name in names])

    def is_changed(self, name: bytes) -> bool:
        return bool(self.rows("SELECT 1 FROM changed WHERE name = ?", name))

    def is_node(self, name: bytes) -> bool:
        """Return whether a block is an inner node of some file's hash tree."""
        return bool(self.rows("SELECT 1 FROM block WHERE name = ? AND depth > 0 LIMIT 1", name))

    def _take_volume(self, names: Iterable[bytes], volume: int) -> None:
        if volume:
            upsert = "INSERT INTO home VALUES (?1, ?2) ON CONFLICT (name) DO UPDATE SET volume = max(volume, ?2)"
            self._db.executemany(upsert, [(name, volume.to_bytes(8)) for name in names])

    def volume_of(self, name: bytes) -> int:
        """Return the highest id of a volume whose files refer to a block, or 0 if there is none."""
        rows = self.rows("SELECT volume FROM home WHERE name = ?", name)
        return int.from_bytes(rows[0][0]) if rows else 0

    def take_lost(self, name: bytes) -> None:
        """Record that a block is lost, for all files that refer to it."""
        self._db.execute("INSERT OR IGNORE INTO lost SELECT name, depth FROM block WHERE name = ?", (name,))

    def take_bad_node(self, name: bytes, depth: int) -> None:
        """Record that a block is unusable as a tree node of this depth.  It may still be valid data in another file."""
        self._db.execute("INSERT OR IGNORE INTO lost VALUES (?, ?)", (name, depth))

    def ids(self, table: str, together: int = _IDS_TOGETHER) -> Iterator[list[int]]:
        """Yield pages of the object ids in the table ``listed``, ``local`` or ``unsettled``."""
        after = 0
        while page := self.rows(f"SELECT id FROM {table} WHERE id > ? ORDER BY id LIMIT ?", after, together):
            (after,) = page[-1]
            yield [obj for (obj,) in page]

    def names(self, together: int, depth: int | None = None) -> Iterator[list[bytes]]:
        """Yield pages of the names of all blocks, or only of the tree nodes at ``depth``."""
        which = "" if depth is None else f"depth > 0 AND depth = {depth} AND"
        query = f"SELECT DISTINCT name FROM block WHERE {which} name > ? ORDER BY name LIMIT ?"
        after = b""
        while page := self.rows(query, after, together):
            (after,) = page[-1]
            yield [name for (name,) in page]

    def is_named(self, name: bytes) -> bool:
        """Return whether any file refers to a block."""
        return bool(self.rows("SELECT 1 FROM block WHERE name = ? LIMIT 1", name))

    def depth(self) -> int:
        """Return the depth of the deepest tree."""
        return self.number(f"SELECT coalesce(max(depth % {tree.STACKED}), 0) FROM root")

    def count(self, table: str) -> int:
        return self.number(f"SELECT count(*) FROM {table}")

    def blocks(self) -> int:
        return self.number("SELECT count(DISTINCT name) FROM block")

    def hurt(self, most: int) -> list[int]:
        """Return the ids of up to ``most`` files that have lost a block, or of all such files if ``most`` is -1."""
        return [obj for (obj,) in self.rows(_DAMAGED_FILES, most)]
