"""Durable storage for one server's registers, with each client's quota usage.  It uses rows with a write-ahead log."""

from heapq import merge
from typing import Final

import msgpack

from qunfs.protocol.model.errors import StorageError
from qunfs.protocol.model.packing import pack
from qunfs.protocol.store.interface import Rows, end_of
from qunfs.registers.limits import PAGE_BYTES, ROW_OVERHEAD_BYTES
from qunfs.registers.records import VARIANT_BYTES, writer_of

FORMAT: Final = b"qunfs registers 1"
_FORMAT_ROW: Final = b"f"
_RECORD_ROW: Final = b"r"
_USAGE_ROW: Final = b"u%d"
"""Key of the row with a client's quota usage, by client number."""


def cost(key: bytes, record_bytes: int) -> int:
    """Return the bytes that a register counts against the quota of its last writer."""
    return ROW_OVERHEAD_BYTES + len(key) + record_bytes


class Table:
    """One server's stored registers.

    Writes are visible at once, and durable after :meth:`commit`.  All methods may raise StorageError.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows: Final = rows
        self._unapplied: Final[dict[bytes, bytes]] = {}
        """The rows written since the last checkpoint, which override those in the database."""
        self._unlogged: Final[dict[bytes, bytes]] = {}
        """Those of ``_unapplied`` that are not yet in the log either."""
        self._has_other: Final[dict[tuple[bytes, ...], bool]] = {}
        """The results of :meth:`has_other_than`, by its argument."""
        found = rows.get(_FORMAT_ROW)
        if found is None:
            rows.apply([(_FORMAT_ROW, FORMAT)])
        elif found != FORMAT:
            raise StorageError("the stored registers were made by another release of qunfs: run that one")
        for logged in rows.recovered():
            self._unapplied.update(msgpack.unpackb(logged))

    def record(self, key: bytes) -> bytes:
        """Return a register's record, or empty bytes if it was never written."""
        return self._get(_RECORD_ROW + key)

    def page(self, after: bytes) -> tuple[list[tuple[bytes, bytes]], bool]:
        """Return a page of the (key, record) rows that follow a key, and whether it is the last."""
        start = _RECORD_ROW + after + b"\0"
        end = end_of(_RECORD_ROW)
        logged = sorted([row for row in self._unapplied.items() if start <= row[0] and row[0].startswith(_RECORD_ROW)])
        applied = filter(self._is_current, self._rows.scan(start, end))
        rows: list[tuple[bytes, bytes]] = []
        size = 0
        for row, record in merge(logged, applied):
            if size >= PAGE_BYTES:
                return rows, False
            key = row[len(_RECORD_ROW) :]
            rows.append((key, record))
            size += len(key) + len(record)
        return rows, True

    def _is_current(self, row: tuple[bytes, bytes]) -> bool:
        return row[0] not in self._unapplied

    def has_other_than(self, prefixes: tuple[bytes, ...]) -> bool:
        """Return whether any register has a name that starts with none of the ``prefixes``.

        Only the first call scans the table.  Registers are never deleted, so :meth:`put` can keep the result current.
        """
        if prefixes not in self._has_other:
            self._has_other[prefixes] = self._scan_for_other_than(prefixes)
        return self._has_other[prefixes]

    def _scan_for_other_than(self, prefixes: tuple[bytes, ...]) -> bool:
        start = len(_RECORD_ROW) + VARIANT_BYTES
        if any(row.startswith(_RECORD_ROW) and not row[start:].startswith(prefixes) for row in self._unapplied):
            return True
        return any(not row[start:].startswith(prefixes) for row, _ in self._rows.scan(_RECORD_ROW, end_of(_RECORD_ROW)))

    def usage(self, client: int) -> int:
        """Return a client's quota usage: the total :func:`cost` of the registers that it wrote last."""
        return int(self._get(_USAGE_ROW % client) or b"0")

    def put(self, key: bytes, record: bytes) -> None:
        """Replace a register's record, and update the quota usage of its old and new writer."""
        old = self.record(key)
        if len(old) != len(record) or writer_of(old) != writer_of(record):
            if old:
                self._charge(writer_of(old), -cost(key, len(old)))
            self._charge(writer_of(record), cost(key, len(record)))
        self._set(_RECORD_ROW + key, record)
        for prefixes in self._has_other:
            if not key[VARIANT_BYTES:].startswith(prefixes):
                self._has_other[prefixes] = True

    def commit(self) -> None:
        """Make all writes so far durable."""
        if not self._unlogged:
            return
        if not self._rows.append(pack(self._unlogged), len(self._unapplied)):
            self.checkpoint()
        self._unlogged.clear()

    def checkpoint(self) -> None:
        """Write all rows to the database, so that the log is no longer needed."""
        self._rows.apply(list(self._unapplied.items()))
        self._unapplied.clear()
        self._unlogged.clear()

    def _charge(self, client: int, size: int) -> None:
        self._set(_USAGE_ROW % client, b"%d" % (self.usage(client) + size))

    def _get(self, row: bytes) -> bytes:
        return self._unapplied.get(row) or self._rows.get(row) or b""

    def _set(self, row: bytes, value: bytes) -> None:
        self._unapplied[row] = self._unlogged[row] = value
