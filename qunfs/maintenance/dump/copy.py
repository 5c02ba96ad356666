"""A temporary database of the objects to be dumped, as read from quorums of replicas.

It extends the scan database with each object's full metadata.

The tables of :mod:`..scan.namespace_database` are joined by these: ``copied`` has packed attributes, and a symlink's
target or a file's root hash.  ``tree`` gives each reachable directory one parent and name.  ``links`` counts the names
of hard-linked objects, and ``met`` those that have been written so far.  ``unlinked`` has the objects without a name in
the tree.  ``own`` and ``register`` hold user-defined objects and registers.
"""

import secrets
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from qunfs.maintenance.dump.lines import RegisterLine, pack_line
from qunfs.maintenance.scan.namespace_database import ReadState, ScanDatabase, signed
from qunfs.nfs.types import fattr3
from qunfs.objects import state as layout
from qunfs.objects.codes import COOKIE_MAX, REPLICATED, ftype3
from qunfs.objects.directory import is_dot, parse_name
from qunfs.objects.fsck_methods import ASIDE
from qunfs.objects.ids import ROOT, is_directory, is_valid, new_id
from qunfs.objects.invocation import Refusal
from qunfs.objects.own_object_loading import is_state_row
from qunfs.objects.state import DIRECTORY_BYTES, Attributes, DirectoryHeader, Entry
from qunfs.objects.writer_notes import loss_note_only
from qunfs.protocol.model.change_feed_pages import ID_BYTES

_SCHEMA: Final = """
CREATE TABLE copied (id INTEGER PRIMARY KEY, attributes BLOB, target BLOB);
CREATE TABLE xattr (id INTEGER, name BLOB, value BLOB, PRIMARY KEY (id, name)) WITHOUT ROWID;
CREATE TABLE tree (id INTEGER PRIMARY KEY, dir INTEGER, name BLOB, depth INTEGER);
CREATE INDEX level ON tree (depth);
CREATE TABLE links (id INTEGER PRIMARY KEY, count INTEGER);
CREATE TABLE met (id INTEGER PRIMARY KEY, count INTEGER);
CREATE TABLE unlinked (id INTEGER PRIMARY KEY);
CREATE TABLE own (id BLOB, key BLOB, value BLOB, PRIMARY KEY (id, key)) WITHOUT ROWID;
CREATE TABLE register (line BLOB, is_of_program INTEGER);
"""
_NAMED: Final = """
FROM tree t CROSS JOIN entry e ON e.dir = t.id CROSS JOIN object o ON o.id = e.obj WHERE o.directory AND o.state = 1
"""
_CHILDREN: Final = f"""
INSERT OR IGNORE INTO tree SELECT e.obj, e.dir, e.name, ? {_NAMED} AND o.parent = e.dir AND t.depth = ?
ORDER BY e.name
"""
"""Statement that adds to ``tree`` the next level of directories, each under its recorded parent."""
_STRAYS: Final = f"""
INSERT OR IGNORE INTO tree SELECT e.obj, e.dir, e.name, ? {_NAMED} AND t.depth >= ? ORDER BY e.dir, e.name
"""
"""Statement that adds to ``tree`` the directories that are named only outside their recorded parent."""
_COOKIE_END: Final = COOKIE_MAX >> 1
"""Readdir cookies from this value on are reassigned.  No real directory gets this far, and it leaves space for more."""

_DIRECTORY: Final = int(ftype3.NF3DIR)
_TOGETHER: Final = 1024

_UNLINKED: Final = f"""
SELECT id FROM object o WHERE state = 1 AND id != {ROOT}
AND NOT EXISTS (SELECT 1 FROM entry e CROSS JOIN tree t ON t.id = e.dir WHERE e.obj = o.id)
"""
"""Query for the objects that no entry in the tree refers to.  Valid only after :meth:`NamespaceCopy.plant`."""
_MISCOUNTED: Final = f"""
SELECT o.id FROM object o LEFT JOIN entry e ON e.obj = o.id WHERE o.state = 1 AND o.id != {ROOT} GROUP BY o.id
HAVING count(e.obj) != CASE WHEN o.directory THEN 1 ELSE o.nlink END OR max(o.directory AND o.parent != e.dir)
"""
"""Query for the objects whose link count or parent disagrees with the directory entries that refer to them."""


def _is_valid_entry(name: bytes, entry: Entry) -> bool:
    """Return whether a directory entry has a valid name and id.  An oversized cookie is reset to 0."""
    try:
        sound = not is_dot(parse_name(name)) and is_valid(entry.obj) and entry.obj != ROOT
    except Refusal:
        return False
    if entry.cookie >= _COOKIE_END:
        entry.cookie = 0  # A new cookie is assigned when the dump is written.
    return sound


def _row_of(attributes: fattr3) -> bytes:
    """Pack NFS attributes as a stored attributes row."""
    kind, mode, nlink, uid, gid, size, _, rdev, _, _, atime, mtime, ctime, store, generation = attributes
    rest = (attributes.holes, *attributes.extension)
    stored = Attributes(kind, mode, nlink, uid, gid, size, rdev, atime, mtime, ctime, store, generation, *rest)
    stored.mended_ctime = 0 if attributes.shown_ctime == ctime else attributes.shown_ctime
    return loss_note_only(stored).pack()


class NamespaceCopy(ScanDatabase):
    """A scan database that also holds attributes, extended attributes, symlink targets and root hashes."""

    _more_schema = _SCHEMA

    # ---- recording objects

    def settle(self, obj: int, state: ReadState) -> None:
        """Record that an object is absent or unreadable, and discard its metadata."""
        super().settle(obj, state)
        self._set_row(obj, None)
        if is_directory(obj):
            self.forget_directory(obj)

    def take_file(self, obj: int, attributes: fattr3) -> None:
        """Record the attributes of a non-directory."""
        super().take_file(obj, attributes)
        self._set_row(obj, _row_of(attributes))

    def take_attributes(self, obj: int, attributes: fattr3) -> None:
        """Update a file's attributes, except for the link count, which the entries already read must match."""
        nlink = self.number("SELECT nlink FROM object WHERE id = ?", obj)
        row = _row_of(attributes._replace(nlink=nlink))
        self._db.execute("UPDATE copied SET attributes = ? WHERE id = ?", (row, obj))

    def take_directory(self, obj: int, attributes: Attributes, header: DirectoryHeader, torn: bool) -> None:
        """Record a directory whose entries have been stored.  ``torn`` means that it changed while it was read."""
        super().take_directory(obj, attributes, header, torn)
        self._set_row(obj, attributes.pack())
        if torn:
            self.doubt(obj)

    def take_entries(self, where: int, via: int, entries: Sequence[tuple[bytes, Entry]]) -> None:
        """Record a directory's valid entries, and skip the invalid ones."""
        super().take_entries(where, via, [pair for pair in entries if _is_valid_entry(*pair)])

    def take_cookies(self, where: int, cookies: Sequence[tuple[int, bytes]]) -> None:
        """Ignore the directory's index of readdir cookies, since each entry already has its cookie."""

    def take_target(self, obj: int, target: bytes) -> None:
        """Record a symlink's target, or the root hash of a file's replicated contents."""
        self._db.execute("UPDATE copied SET target = ? WHERE id = ?", (target, obj))

    def take_xattr(self, obj: int, name: bytes, value: bytes) -> None:
        """Record an extended attribute."""
        self._db.execute("INSERT OR REPLACE INTO xattr VALUES (?, ?, ?)", (obj, name, value))

    def take_rows(self, obj: int, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Record an object from its stored rows, which come in the order of their keys."""
        self.add([obj], via=0)
        attributes = None
        for key, value in rows:
            if key == layout.ATTRIBUTES_ROW:
                attributes = layout.unpack_attributes(value)
                if not is_directory(obj):
                    seen = (attributes.type, attributes.nlink, signed(attributes.ctime), attributes.store, obj)
                    self._db.execute(
                        "UPDATE object SET state = 1, type = ?, nlink = ?, ctime = ?, store = ? WHERE id = ?", seen
                    )
                    self._set_row(obj, value)
            elif attributes is None:
                return
            elif key == layout.DIRECTORY_ROW:
                self.take_directory(obj, attributes, layout.unpack_header(value), False)
            elif key.startswith(layout.ENTRY_ROWS):
                self.take_entries(obj, ROOT, [(key[1:], layout.unpack_entry(value))])
            elif key.startswith(layout.XATTR_ROWS):
                self.take_xattr(obj, key[1:], value)
            elif key in (layout.TARGET_ROW, layout.ROOT_ROW):
                self.take_target(obj, value)

    def take_own_rows(self, rows: Iterable[tuple[int, bytes, bytes]]) -> None:
        """Record rows of user-defined objects, each as id, key and value."""
        wanted = ((obj.to_bytes(ID_BYTES), key, value) for obj, key, value in rows if is_state_row(key, value))
        self._db.executemany("REPLACE INTO own VALUES (?, ?, ?)", wanted)

    def own_rows(self) -> Iterator[tuple[int, bytes, bytes]]:
        """Yield the id, key and value of each row of a user-defined object, in that order."""
        for prefix, key, value in self.each("SELECT * FROM own ORDER BY id, key"):
            yield int.from_bytes(prefix), key, value

    def take_register(self, line: RegisterLine) -> None:
        """Record a register."""
        self._db.execute("INSERT INTO register VALUES (?, ?)", (pack_line(line), line.is_of_program))

    def register_lines(self) -> Iterator[tuple[bytes, int]]:
        """Yield the encoded line of each register, and its ``is_of_program``."""
        return self.each("SELECT line, is_of_program FROM register ORDER BY rowid")

    def _set_row(self, obj: int, row: bytes | None) -> None:
        """Replace an object's attributes row, and clear its target."""
        self._db.execute("INSERT OR REPLACE INTO copied VALUES (?, ?, NULL)", (obj, row))

    def has_roots(self) -> bool:
        """Return whether any file has a root hash, that is, replicated contents other than zeros."""
        query = "SELECT 1 FROM copied c JOIN object o USING (id) WHERE o.store = ? AND length(c.target) LIMIT 1"
        return bool(self.rows(query, REPLICATED))

    def all_attributes(self) -> Iterator[Attributes]:
        """Yield the attributes of every object."""
        return (layout.unpack_attributes(row) for (row,) in self.each("SELECT attributes FROM copied") if row)

    # ---- changed objects

    def doubt(self, obj: int) -> None:
        """Mark an object as changed while it was read, by clearing its ctime.  Its mismatches count as no faults."""
        self._db.execute("UPDATE object SET ctime = NULL WHERE id = ?", (obj,))

    def again(self, obj: int) -> None:
        """Queue an object for rereading."""
        self._db.execute("UPDATE object SET state = 0 WHERE id = ?", (obj,))
        if is_directory(obj):
            self.forget_directory(obj)

    # ---- inconsistencies

    def rebind(self, where: int, name: bytes, entry: Entry | None) -> None:
        """Replace or remove one directory entry, and mark the directory as changed, as its counts may be off."""
        self._db.execute("DELETE FROM entry WHERE dir = ? AND name = ?", (where, name))
        self.take_entries(where, ROOT, [] if entry is None else [(name, entry)])
        self.doubt(where)

    def excuse(self) -> None:
        """Mark all objects with a wrong link count or parent as changed.  In a busy tree, they need not be faults."""
        self._db.execute(f"UPDATE object SET ctime = NULL WHERE id IN ({_MISCOUNTED})")

    # ---- the tree

    def plant(self, top: int = ROOT) -> None:
        """Fill the table ``tree`` with a spanning tree of the directories that are reachable from ``top``.

        Each directory gets one name, preferably the one in its recorded parent.
        """
        self._db.execute("DELETE FROM tree")
        self._graft(top, top, b"")

    def count_links(self) -> None:
        """Fill the table ``links`` with the objects that have several names in the tree."""
        self._db.execute("DELETE FROM links")
        self._db.execute("DELETE FROM met")
        names = "FROM entry WHERE dir IN (SELECT id FROM tree) GROUP BY obj HAVING count(*) > 1"
        self._db.execute(f"INSERT INTO links SELECT obj, count(*) {names}")

    def meet(self, obj: int) -> int:
        """Count one more visited hard link of an object, and return how many have been visited."""
        self._db.execute("INSERT INTO met VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET count = count + 1", (obj,))
        return self.number("SELECT count FROM met WHERE id = ?", obj)

    def _graft(self, obj: int, where: int, name: bytes) -> None:
        """Add a directory and all directories reachable from it to the table ``tree``."""
        first = depth = self.number("SELECT coalesce(max(depth) + 1, 0) FROM tree")
        self._db.execute("INSERT INTO tree VALUES (?, ?, ?, ?)", (obj, where, name, depth))
        while True:
            while self._db.execute(_CHILDREN, (depth + 1, depth)).rowcount:
                depth += 1
            # These directories have their entry outside their recorded parent.  An idle, sound namespace has none.
            if not self._db.execute(_STRAYS, (depth + 1, first)).rowcount:
                return
            first = depth = depth + 1

    def set_aside(self) -> int:
        """Link unreachable objects into a new directory that only root can access.  Return how many were linked."""
        self.plant()
        self._db.execute("DELETE FROM unlinked")
        if not self._db.execute(f"INSERT INTO unlinked {_UNLINKED}").rowcount:
            return 0
        aside = self._make_aside()
        count = after = 0
        while page := self.rows("SELECT id FROM unlinked WHERE id > ? ORDER BY id LIMIT ?", after, _TOGETHER):
            for (after,) in page:
                if (top := self._unlinked_top(after)) is None:
                    continue
                kind = self.number("SELECT type FROM object WHERE id = ?", top)
                self.rebind(aside, b"%016x" % top, Entry(top, kind, 0))
                self.doubt(top)
                if is_directory(top):
                    self._graft(top, aside, b"%016x" % top)
                count += 1
        return count

    def _make_aside(self) -> int:
        obj = new_id(0, self._n, True, secrets.randbits)
        name = ASIDE
        now = time.time_ns()
        if self.rows("SELECT 1 FROM entry WHERE dir = ? AND name = ?", ROOT, name):
            name += b".%x" % obj
        self.rebind(ROOT, name, Entry(obj, _DIRECTORY, 0))
        attributes = Attributes(_DIRECTORY, 0o700, 2, 0, 0, DIRECTORY_BYTES, (0, 0), now, now, now, b"", 0)
        self.take_directory(obj, attributes, DirectoryHeader(ROOT), True)
        self._graft(obj, ROOT, name)
        return obj

    def _unlinked_top(self, obj: int) -> int | None:
        """Return the topmost ancestor of an unreachable object, or a member of the cycle above it.

        Return None if the object is reachable from the tree.
        """
        seen = set()
        while obj not in seen:
            seen.add(obj)
            above = self.rows("SELECT dir, dir IN (SELECT id FROM tree) FROM entry WHERE obj = ? ORDER BY 2 DESC", obj)
            if not above:
                break
            obj, is_in_tree = above[0]
            if is_in_tree:
                return None
        return obj
