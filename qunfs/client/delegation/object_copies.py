"""A lease holder's local copies of delegated objects.  It queries and updates them with the replicas' own methods."""

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgpack

from qunfs.objects.state import ATTRIBUTES_ROW
from qunfs.protocol.model.lease import MARK_KEY, REPORT
from qunfs.protocol.store.interface import NO_ROWS, Overlay

BYTES_MAX: Final = 48 * 1024 * 1024
"""Memory budget for all copies, enough for about 50,000 files and their names."""
_ROW_BYTES: Final = 160
"""Python's memory overhead per row, in addition to its key and value."""
TRUSTED_S: Final = 60.0
"""How long a cached copy is used after the replicas last confirmed it.

It can become stale only if another client changes the object without first recalling the lease.
"""
_SCANNED_ROWS_MAX: Final = 2048
"""Maximum rows of a directory that is listed locally, since a copy sorts all its rows for each page."""

Changes = Iterable[tuple[bytes, bytes | None]]


def split_report(value: bytes) -> tuple[bytes, dict[int, Changes] | None]:
    """Split an update's result into the method's answer and the changed rows of each delegated object.

    The changes are None if the replicas did not report any, as when the update had no effect.
    """
    if not value.startswith(REPORT):
        return value, None
    answer, changes = msgpack.unpackb(value[len(REPORT) :], use_list=False)
    return answer, dict(changes)


class _Copy:
    __slots__ = ("confirmed", "keys", "rows", "size")

    def __init__(self, confirmed: float) -> None:
        self.rows: Final[dict[bytes, bytes | None]] = {}
        self.keys: Final[list[bytes]] = []
        """The sorted keys of ``rows``, or empty until the first scan.  Without them, each GETATTR would sort all."""
        self.size = 0
        self.confirmed = confirmed


class Copies:
    """An LRU cache of the complete state of each delegated object.  Any copy may be dropped at any time."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._copies: OrderedDict[int, _Copy] = OrderedDict()
        self._bytes = 0
        self._bytes_max = bytes_max

    def has(self, obj: int) -> bool:
        """Return whether a local copy of an object is cached, however old."""
        return obj in self._copies

    def is_trusted(self, obj: int, now: float) -> bool:
        """Return whether an object has a copy that the replicas have confirmed within TRUSTED_S."""
        copy = self._copies.get(obj)
        return copy is not None and now < copy.confirmed + TRUSTED_S

    def is_large(self, obj: int) -> bool:
        """Return whether scanning an object's copy costs more than querying the replicas."""
        return len(self._copies[obj].rows) > _SCANNED_ROWS_MAX

    def row(self, obj: int, key: bytes) -> bytes | None:
        """Return a row of an object's copy, or None if there is no such row.  The copy must exist."""
        return self._copies[obj].rows.get(key)

    def views(self, objects: tuple[int, ...]) -> dict[int, Overlay]:
        """Return copy-on-write views of the objects for a method to run on.  An object without a copy appears empty."""
        views: dict[int, Overlay] = {}
        for obj in objects:
            copy = self._copies.get(obj)
            if copy is None:
                views[obj] = Overlay(NO_ROWS, b"", {})
            else:
                views[obj] = Overlay(NO_ROWS, b"", copy.rows, None, copy.keys)
        return views

    def change(self, obj: int, changes: dict[bytes, bytes | None], now: float) -> None:
        """Apply an update's changed rows to a cached copy.

        The row that names the object's lease (``MARK_KEY``) changes when the object is newly delegated.  Replicas then
        report all of its rows, so the changes replace any old copy.
        """
        if MARK_KEY in changes:
            self.drop(obj)
            self._copies[obj] = _Copy(now)
        copy = self._copies.get(obj)
        if copy is None:
            return
        before = copy.size
        for key, value in changes.items():
            old = copy.rows.pop(key, None)
            copy.size += _bytes_of(key, value) - _bytes_of(key, old)
            if copy.keys and old is None and value is not None:
                insort(copy.keys, key)
            elif copy.keys and old is not None and value is None:
                del copy.keys[bisect_left(copy.keys, key)]
            if value is not None:
                copy.rows[key] = value
        self._bytes += copy.size - before
        self._copies.move_to_end(obj)
        if ATTRIBUTES_ROW not in copy.rows:
            self.drop(obj)
        while self._bytes > self._bytes_max:
            self.drop(next(iter(self._copies)))

    def confirm(self, obj: int, asked: float) -> None:
        """Record that the replicas confirmed a copy in reply to a request sent at time ``asked``."""
        copy = self._copies.get(obj)
        if copy is not None and asked > copy.confirmed:
            copy.confirmed = asked

    def drop(self, obj: int) -> None:
        """Drop an object's copy, if there is one."""
        copy = self._copies.pop(obj, None)
        if copy is not None:
            self._bytes -= copy.size

    def clear(self) -> None:
        """Drop all copies."""
        self._copies.clear()
        self._bytes = 0


def _bytes_of(key: bytes, value: bytes | None) -> int:
    return 0 if value is None else _ROW_BYTES + len(key) + len(value)
