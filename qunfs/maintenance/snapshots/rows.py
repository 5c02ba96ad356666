"""Convert the lines of a dump into the sorted rows that replicas would store after loading it.

:mod:`taking` uses this when the mirror's rows do not form a valid tree, and so cannot be stored as they are.
"""

import sqlite3
from collections.abc import Iterator
from typing import Final

from qunfs.maintenance.dump.lines import DirectoryLine, EntryLine, Line, ObjectMetadata
from qunfs.maintenance.mirror.namespace import is_local
from qunfs.maintenance.snapshots.table import ID_BYTES, Row
from qunfs.objects import state
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import is_directory
from qunfs.objects.state import DirectoryHeader

_CACHE_KIB: Final = 16 * 1024


class RowSorter:
    """A converter from dump lines to rows.  It sorts them in a temporary database, so that memory stays bounded."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
        self._db.execute("PRAGMA journal_mode = OFF")
        self._db.execute("CREATE TABLE row (key BLOB, value BLOB)")
        self._directory: DirectoryLine | None = None
        self._entries = 0
        self.size = self.local_files = 0

    def put(self, line: Line) -> None:
        """Add the rows for the next line.  A directory's line must precede the lines of its entries."""
        if isinstance(line, DirectoryLine):
            self._end_directory()
            self._directory = line
            self._entries = 0
        elif isinstance(line, EntryLine) and self._directory is not None:
            self._entries += 1
            self._directory.item.attributes.nlink += is_directory(line.obj)
            self._add(line.where, state.entry_key(line.name), state.pack_entry(line.obj, line.type, line.cookie))
            self._add(line.where, state.cookie_key(line.cookie), line.name)
            if line.item is not None:
                self._add_item(line.obj, line.item)
                self.size += line.item.attributes.size
                self.local_files += is_local(line.item.attributes)

    def in_order(self) -> Iterator[Row]:
        """Return an iterator over all rows in key order.  Call this after the last :meth:`put`."""
        self._end_directory()
        return self._db.execute("SELECT key, value FROM row ORDER BY key")

    def close(self) -> None:
        self._db.close()

    def _end_directory(self) -> None:
        if (line := self._directory) is not None:
            self._add_item(line.obj, line.item)
            header = DirectoryHeader(line.parent, line.next_cookie, self._entries)
            self._add(line.obj, state.DIRECTORY_ROW, header.pack())
        self._directory = None

    def _add_item(self, obj: int, item: ObjectMetadata) -> None:
        self._add(obj, state.ATTRIBUTES_ROW, item.attributes.pack())
        for name, value in item.xattrs:
            self._add(obj, state.xattr_key(name), value)
        if item.target:
            self._add(obj, state.ROOT_ROW if item.attributes.store == REPLICATED else state.TARGET_ROW, item.target)

    def _add(self, obj: int, key: bytes, value: bytes) -> None:
        self._db.execute("INSERT INTO row VALUES (?, ?)", (obj.to_bytes(ID_BYTES) + key, value))
