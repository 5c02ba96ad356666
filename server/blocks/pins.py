"""A block server's database of pinned blocks and its snapshot catalog.

Unlike the index, these cannot be rebuilt from the log, so they have their own database.

The end of a pin or row (``until``) and ``now_ns`` are run times.  All other times are dates, because operators name
dates when they drop snapshots.

A *pin* is a promise to keep a block until some time, and the *catalog* lists the snapshots by their header blocks
(``head``).  A *run time* is a reading of :mod:`run_clock`.  To *drop* snapshots is to end them early, on an operator's
order in cluster.toml.  Before the oldest are dropped, the blocks of the remaining ones are entered in the table
``retained``, which spares their pins.

A server never decrypts, so clients name each block.  Only admin clients may pin or add snapshots.  Only clients that
may act for root see heads, since a head and the contents key open every file.

* PIN reports which blocks are present, and keeps them until a date.  Dates only grow, and are at most ``keep_max``
  ahead.
* DELETE spares a block unless its pin ended before both the given time and now.  So the grace period begins when the
  pin ends.  It also spares the blocks that a client's last PIN did not find, so that the client can put and pin them
  without a race.
* ENTER adds a pinned head to the catalog, with the client, the server's own time and the expiry date.  Further rows for
  that head inherit its time.  The request names the last drop that its client knows, so a snapshot that lost pins while
  it was being taken is not listed.
* RETAIN is a PIN that also enters the blocks in ``retained``.

The catalog fits into one reply, and evicts no row.  A client may hold no more rows than remain free, so it takes many
admin clients to crowd out a schedule.
"""

import contextlib
import sqlite3
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from qunfs.net.blocks.messages import ROWS_MAX, CatalogRow
from qunfs.protocol.model.errors import StorageError
from qunfs.server.blocks.database import DamagedDatabase, check, is_damage, open_database

FILE_NAME: Final = "pins.db"
_DROP_BATCH_SIZE: Final = 4096
"""Pins ended per transaction when snapshots are dropped.

On a full disk, such a transaction fits into the space that deleting the preallocated ballast file frees.
"""
_SCHEMA: Final = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA journal_mode = TRUNCATE;
PRAGMA synchronous = FULL;
PRAGMA temp_store = MEMORY;
BEGIN;
CREATE TABLE IF NOT EXISTS pins (name BLOB PRIMARY KEY, since, until) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS catalog (head BLOB, client, is_copy, at, until, PRIMARY KEY (head, client)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS retained (name BLOB PRIMARY KEY, at) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS dropped AS SELECT 0 AS version;
CREATE TABLE IF NOT EXISTS clock AS SELECT 0 AS run_ns;
COMMIT;
"""
_EXTEND: Final = """INSERT INTO pins VALUES (?1, ?2, ?3) ON CONFLICT (name)
    DO UPDATE SET until = max(until, ?3), since = iif(until < ?4, ?2, min(since, ?2)) WHERE until < ?3 OR since > ?2"""
_CARRY: Final = """INSERT INTO pins VALUES (?1, ?2, ?3) ON CONFLICT (name)
    DO UPDATE SET since = min(since, ?2), until = max(until, ?3)"""
_ENTER: Final = """INSERT INTO catalog
    VALUES (?1, ?2, ?3, coalesce((SELECT min(at) FROM catalog WHERE head = ?1), ?4), ?5)
    ON CONFLICT (head, client) DO UPDATE SET until = max(until, excluded.until)"""
_UNRETAINED: Final = "NOT EXISTS (SELECT 1 FROM retained WHERE retained.name = {} AND retained.at >= ?1)"


def has_space(own: int, total: int) -> bool:
    """Return whether a client with ``own`` of the ``total`` catalog rows may add another.

    A client may hold no more rows than remain free, so that it cannot crowd out other clients.
    """
    return own < ROWS_MAX - total


class Pins:
    """The database of pins and catalog rows.  No client request can shorten a pin or a snapshot's lifetime.

    Methods raise sqlite3.OperationalError if a disk operation fails, and StorageError if the file is damaged.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME
        with self._detecting_corruption():
            self._db = open_database(self._path, _SCHEMA)
            self.dropped: int = self._db.execute("SELECT version FROM dropped").fetchone()[0]
            """Version of the cluster.toml that ordered the last drop of snapshots, or 0."""
            self.saved_ns: Final[int] = self._db.execute("SELECT run_ns FROM clock").fetchone()[0]
            """The run time that was stored when the database was opened, or 0."""

    def save_clock(self, now_ns: int) -> None:
        """Store the run time."""
        with self._transaction():
            self._db.execute("UPDATE clock SET run_ns = ?", (now_ns,))

    def until(self, name: bytes) -> int:
        """Return when a block's pin ends, or 0 if it has none."""
        with self._transaction():
            row = self._db.execute("SELECT until FROM pins WHERE name = ?", (name,)).fetchone()
        return row[0] if row else 0

    def extend(self, names: Iterable[bytes], date_ns: int, now_ns: int, until_ns: int) -> None:
        """Pin blocks until at least ``until_ns``.  ``date_ns`` is the present date, and ``now_ns`` the run time.

        A pin whose start is after ``date_ns`` was made while the date was wrong.  Its start is moved back to
        ``date_ns``. Otherwise a drop of later snapshots would end a pin that the present snapshot needs.
        """
        with self._transaction():
            self._db.executemany(_EXTEND, [(name, date_ns, until_ns, now_ns) for name in sorted(names)])

    def retain(self, names: Iterable[bytes], date_ns: int) -> None:
        """Exempt blocks from any drop of the oldest snapshots that is already being prepared."""
        upsert = "INSERT INTO retained VALUES (?1, ?2) ON CONFLICT (name) DO UPDATE SET at = max(at, ?2)"
        with self._transaction():
            self._db.executemany(upsert, [(name, date_ns) for name in sorted(names)])

    def of(self, name: bytes, now_ns: int) -> tuple[int, int]:
        """Return the start and end times of a block's pin, or two zeros if it is not pinned."""
        with self._detecting_corruption():
            query = "SELECT since, until FROM pins WHERE name = ? AND until >= ?"
            return self._db.execute(query, (name, now_ns)).fetchone() or (0, 0)

    def carry(self, pins: Iterable[tuple[bytes, int, int]]) -> None:
        """Import pins from the old servers of a resize, each as block name, start time and end time."""
        with self._transaction():
            self._db.executemany(_CARRY, pins)

    def forget(self, deleted: Collection[bytes]) -> None:
        """Remove the expired pins of deleted blocks."""
        with self._transaction():
            self._db.executemany("DELETE FROM pins WHERE name = ?", [(name,) for name in deleted])
            self._db.executemany("DELETE FROM retained WHERE name = ?", [(name,) for name in deleted])

    def enter(self, row: CatalogRow, now_ns: int) -> bool:
        """Add a catalog row, and return False if the client may not have another.

        A snapshot that is already in the catalog keeps its original time.
        """
        counting = "SELECT count(*), total(client = ?1), total(client = ?1 AND head = ?2) FROM catalog"
        with self._transaction():
            self._db.execute("DELETE FROM catalog WHERE until < ?", (now_ns,))
            total, own, is_there = self._db.execute(counting, (row.client, row.head)).fetchone()
            if not is_there and not has_space(own, total):
                return False
            self._db.execute(_ENTER, row)
        return True

    def catalog(self, now_ns: int) -> list[CatalogRow]:
        """Return the catalog rows that have not expired."""
        with self._transaction():
            return [CatalogRow(*row) for row in self._db.execute("SELECT * FROM catalog WHERE until >= ?", (now_ns,))]

    def drop(self, since_ns: int, version: int, now_ns: int) -> None:
        """Drop recent snapshots: remove the catalog rows, and end the pins, that were first made since ``since_ns``."""
        with self._transaction():
            self._db.execute("DELETE FROM catalog WHERE at >= ?", (since_ns,))
        self._shorten("since >= ?1", since_ns, now_ns)
        self._note_drop(version)

    def drop_oldest(self, before_ns: int, version: int, began_ns: int, now_ns: int) -> None:
        """Drop old snapshots: remove the catalog rows and end the pins that were made before ``began_ns``.

        Blocks and snapshots that were passed to :meth:`retain` since then are spared.  A server that has missed all
        those calls keeps all pins, and removes the rows from before ``before_ns``.
        """
        with self._transaction():
            is_prepared = began_ns and self._db.execute("SELECT 1 FROM retained WHERE at >= ?", (began_ns,)).fetchone()
            old = f"at < ?1 AND {_UNRETAINED.format('head')}" if is_prepared else "at < ?1"
            self._db.execute(f"DELETE FROM catalog WHERE {old}", (began_ns if is_prepared else before_ns,))  # noqa: S608
        if is_prepared:  # A snapshot that was added to the catalog since ``began_ns`` may rely on any pin.
            until_ns = max((row.until_ns for row in self.catalog(now_ns) if row.at_ns >= began_ns), default=now_ns)
            self._shorten(f"since < ?1 AND {_UNRETAINED.format('pins.name')}", began_ns, until_ns)
        self._note_drop(version)

    def _shorten(self, condition: str, time_ns: int, until_ns: int) -> None:
        """Make the pins that match an SQL condition, in which ``?1`` is ``time_ns``, end by ``until_ns``."""
        query = f"SELECT name FROM pins WHERE {condition} AND name > ?2 AND until > ?3 ORDER BY name LIMIT ?4"  # noqa: S608
        page = [(b"",)]
        while page:
            with self._transaction():
                (after,) = page[-1]
                page = self._db.execute(query, (time_ns, after, until_ns, _DROP_BATCH_SIZE)).fetchall()
                if page and page[-1][0] <= after:
                    raise DamagedDatabase("its rows are out of order")
                self._db.executemany("UPDATE pins SET until = ? WHERE name = ?", [(until_ns, *name) for name in page])

    def _note_drop(self, version: int) -> None:
        with self._transaction():
            self._db.execute("UPDATE dropped SET version = ?", (version,))
        self.dropped = version

    def check(self) -> None:
        """Read the whole database, to find any damage."""
        with self._detecting_corruption():
            check(self._db, _SCHEMA)

    def close(self) -> None:
        """Close the database."""
        self._db.close()

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        with self._detecting_corruption(), self._db:
            yield

    @contextlib.contextmanager
    def _detecting_corruption(self) -> Iterator[None]:
        """On corruption, move the database aside and raise StorageError.  The next start records the lost pins."""
        try:
            yield
        except sqlite3.DatabaseError as error:
            if not is_damage(error):
                raise
            self._path.replace(self._path.with_suffix(".damaged"))
            raise StorageError(f"{self._path} is damaged and will be recreated: check that disk") from error
