"""Open a block server's SQLite databases, and recognize damage to them.

SQLite has no checksums.  It reports a broken page as corruption, but a flipped bit in the schema as an error in the
SQL, and one in a row not at all.  Either would make the server fail in the same way after every restart.

So the server also checks the schema, the structure, and the type and range of each value.  It does so at each start,
and after any unexpected error.  A damaged index is deleted and rebuilt from the log, and a damaged database of pins is
moved aside.  Either costs a restart, and counts as a loss.  A flipped bit that leaves a valid owner or time goes
unnoticed, as a lie of that server would.
"""

import contextlib
import functools
import sqlite3
from pathlib import Path
from typing import Any, Final

from qunfs.net.blocks.names import NAME_BYTES, SEALED_BYTES_MAX
from qunfs.server.blocks.log import PAGE_BYTES, SEGMENT_BYTES

_SMALL_BYTES: Final = 4 << 20
"""Size up to which a database is checked in full when it is opened, which takes about 0.1 s."""
_LARGE_TABLES: Final = ("blocks", "pins", "retained")
_SINGLE_ROWS: Final = ("indexed", "clock", "dropped")
"""The tables that must have exactly one row."""
_WRITE_VERSION_AT: Final = 18
"""Offset of the write version in SQLite's file header.  If that byte exceeds 2, SQLite opens the file read-only."""
_DAMAGE_CODES: Final = (
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_MISMATCH,
    sqlite3.SQLITE_TOOBIG,
)
_NAME: Final = f"typeof({{0}}) = 'blob' AND length({{0}}) IN (0, {NAME_BYTES})"
_INTEGER: Final = "typeof({0}) = 'integer'"
_COUNT: Final = f"{_INTEGER} AND {{0}} >= 0"
_CLIENT: Final = f"{_INTEGER} AND {{0}} BETWEEN -{1 << 32} + 1 AND {1 << 32} - 1"
"""The condition on a client number, which is negated in some owners (see ``QuotaLedger`` in space.py)."""
_VALID: Final = {
    "name": _NAME,
    "head": _NAME,
    "place": f"{_COUNT} AND place % {PAGE_BYTES} = 0 AND place < {SEGMENT_BYTES << 32}",
    "size": f"{_COUNT} AND size <= {SEALED_BYTES_MAX}",
    "owner": _CLIENT,
    "client": f"{_CLIENT} AND client >= 0",
    "segment": _COUNT,
    "blocks": _COUNT,
    "bytes": _COUNT,
    "version": _COUNT,
}
"""The condition on each column's values, unless any integer will do.  No request can store one that fails it."""


class DamagedDatabase(sqlite3.DatabaseError):
    """Damage that SQLite does not report as such."""


def is_damage(error: sqlite3.DatabaseError) -> bool:
    """Return whether an error means that the database file is corrupt, as opposed to a full or failing disk."""
    return isinstance(error, DamagedDatabase) or _code(error) in _DAMAGE_CODES


def open_database(path: Path, schema: str) -> sqlite3.Connection:
    """Open a database, create its tables and check it.  On failure, release its lock so that the caller can retry."""
    layout = _layout_of(schema)  # This proves the SQL valid, so a later SQL error means a damaged file.
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        if file.read(_WRITE_VERSION_AT + 1)[_WRITE_VERSION_AT:] > b"\2":
            raise DamagedDatabase("its header is invalid")
    db = _connect(path)
    try:
        db.executescript(schema)
        actual = _layout(db)
        if any(actual.get(name) != wanted for name, wanted in layout.items()):
            raise DamagedDatabase("its schema is wrong")
        check(db, schema, is_full=path.stat().st_size <= _SMALL_BYTES)
    except (sqlite3.Error, UnicodeDecodeError) as error:  # An error message may quote a damaged schema.
        db.close()
        if isinstance(error, UnicodeDecodeError) or _code(error) == sqlite3.SQLITE_ERROR:
            raise DamagedDatabase("its schema cannot be read") from error
        raise
    return db


def check(db: sqlite3.Connection, schema: str, is_full: bool = True) -> None:
    """Raise sqlite3.DatabaseError if a database is damaged.  Only a full check reads the large tables."""
    if is_full and db.execute("PRAGMA integrity_check(1)").fetchall() != [(b"ok",)]:
        raise DamagedDatabase("its structure is invalid")
    for table in filter(None, _layout_of(schema)):
        if table in _LARGE_TABLES and not is_full:
            continue
        valid = " AND ".join(_VALID.get(column, _INTEGER).format(column) for column, _ in _columns(db, table))
        query = f"SELECT count(*), total(NOT ({valid})) FROM {table}"  # noqa: S608 - names of the schema
        rows, invalid = db.execute(query).fetchone()
        if invalid or (table in _SINGLE_ROWS and rows != 1):
            raise DamagedDatabase(f"its table {table} is invalid")


def _connect(path: Path | str) -> sqlite3.Connection:
    db = sqlite3.connect(path)
    db.text_factory = bytes  # Damage can turn a value into text that is no UTF-8.
    return db


@functools.cache
def _layout_of(schema: str) -> dict[str, Any]:
    with contextlib.closing(_connect(":memory:")) as model:
        model.executescript(schema)
        return _layout(model)


def _layout(db: sqlite3.Connection) -> dict[str, Any]:
    """Return each table's columns, and under the empty name the text of all triggers and indexes."""
    tables = [name.decode() for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
    others = db.execute("SELECT sql FROM sqlite_master WHERE type != 'table' ORDER BY name").fetchall()
    return {"": others, **{table: _columns(db, table) for table in tables}}


def _columns(db: sqlite3.Connection, table: str) -> list[tuple[str, int]]:
    """Return the name of each column, and its position in the primary key."""
    return [(name.decode(), key) for name, key in db.execute("SELECT name, pk FROM pragma_table_info(?)", (table,))]


def _code(error: sqlite3.Error) -> int:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF
