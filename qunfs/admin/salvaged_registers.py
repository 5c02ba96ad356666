"""Read the registers on the disks of stopped servers, and choose their values, for ``qunfs dump --salvage``.

:mod:`.salvage` calls this, and defines a disk's *owner* and *place*.  A register's key is its variant followed by its
name; :mod:`.dump_registers` explains both.
"""

import sqlite3
import time
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.admin.dump_registers import OWN_NAMES, take_register
from qunfs.base import lookups
from qunfs.cluster import Cluster
from qunfs.cluster.register_rights import RegisterRights
from qunfs.cluster.signatures import ClientSignatures
from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.version_choice import Disk
from qunfs.protocol.model.errors import DataLost
from qunfs.registers.messages import Page, pack_page, parse_page_untrusted
from qunfs.registers.records import VARIANT_BYTES, head_bytes, variant_of
from qunfs.registers.table import Table
from qunfs.registers.value_selection import record_to_copy
from qunfs.server.read_only import open_read_only
from qunfs.server.write_ahead_log import LOG_BYTES

_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE record (key, disk, record, PRIMARY KEY (key, disk)) WITHOUT ROWID;
"""
_EXPANSION_MAX: Final = 2
"""Maximum ratio of the bytes read to the size of the files."""


class RegisterRows(NamedTuple):
    """Some (key, record) rows of one disk, or None if the rest of its registers cannot be read."""

    rows: list[tuple[bytes, bytes]] | None


def rows_on(data_directory: Path) -> Iterator[RegisterRows]:
    """Yield the registers in a server's data directory.  Damage may crash the process, so run this in a child."""
    directory = data_directory / "registers"
    try:
        if lookups.exists(directory):
            yield from map(RegisterRows, _pages(directory))
    except Exception:  # Damaged data can cause any error.
        yield RegisterRows(None)


def _pages(directory: Path) -> Iterator[list[tuple[bytes, bytes]]]:
    bytes_allowed = _EXPANSION_MAX * ((directory / "data.mdb").stat().st_blocks * 512 + LOG_BYTES)
    with open_read_only(directory, has_checksums=False) as stored:
        table = Table(stored)
        after = b""
        is_last = False
        while not is_last:
            rows, is_last = table.page(after)
            packed = pack_page(Page(after, rows, is_last, True))
            bytes_allowed -= len(packed)
            if bytes_allowed < 0:
                raise DataLost("it yields more registers than it can hold")
            yield parse_page_untrusted(packed).rows  # A disk deserves no more trust than its server's replies.
            if rows:
                after = rows[-1][0]
        if stored.log_damage:
            raise DataLost(stored.log_damage)


class SalvagedRegisters:
    """A temporary database of the registers on several disks."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.executescript(_SCHEMA)
        self.unreadable: set[int] = set()
        """The disks whose registers could not all be read."""

    def close(self) -> None:
        self._db.close()

    def forget(self, disk: int) -> None:
        """Discard what was recorded under a disk's number, which an unused disk may have had."""
        self.unreadable.discard(disk)
        self._db.execute("DELETE FROM record WHERE disk = ?", (disk,))

    def take(self, disk: int, found: RegisterRows) -> None:
        """Record rows that were read from a disk."""
        if found.rows is None:
            self.unreadable.add(disk)
        else:
            self._db.executemany("REPLACE INTO record VALUES (?, ?, ?)", [(k, disk, row) for k, row in found.rows])

    def fill(self, copy: NamespaceCopy, cluster: Cluster, disks: dict[int, Disk]) -> list[bytes]:
        """Add each register to a dump, with the value that a read from ``disks`` would return.

        Return the names of the registers on whose value too few disks agree.
        """
        signatures = ClientSignatures(cluster)
        rights = RegisterRights(cluster)
        unsettled = []
        for key, rows in groupby(self._db.execute("SELECT * FROM record ORDER BY key"), key=itemgetter(0)):
            name = key[VARIANT_BYTES:]
            if (variant := variant_of(key)) is None:
                continue
            held = [(record, disks[disk]) for _, disk, record in rows if disk in disks]
            records = _one_per_server([(record, disk) for record, disk in held if disk.owner < variant.n])
            record, is_valid = record_to_copy(variant, key, records, signatures, rights, time.time_ns())
            if record:
                take_register(copy, cluster, name, variant, record[head_bytes(key) :], is_valid)
            elif records and not OWN_NAMES.fullmatch(name):
                unsettled.append(name)
        return unsettled


def _one_per_server(held: Sequence[tuple[bytes, Disk]]) -> list[bytes]:
    """Return the newest records, no two with the same owner or place.  Otherwise a liar could confirm itself."""
    records = []
    counted: list[Disk] = []
    for record, disk in sorted(held, reverse=True):
        if not any(one.owner == disk.owner or one.place == disk.place for one in counted):
            counted.append(disk)
            records.append(record)
    return records
