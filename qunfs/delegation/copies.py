"""The holder's copies of delegated objects.  The methods that replicas run answer from them, and change them."""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgpack

from qunfs.objects.state import ATTRIBUTES_ROW
from qunfs.protocol.model.lease import MARK_KEY, REPORT
from qunfs.protocol.store.interface import NO_ROWS, Overlay

BYTES_MAX: Final = 48 * 1024 * 1024
"""Memory for all copies: some 50,000 files with their names."""
_ROW_BYTES: Final = 160
"""What Python needs for a row, besides its key and value."""
TRUSTED_S: Final = 60.0
"""How long a copy serves after replicas last agreed with it.  Only a client that skips the recall can outdate it."""
_SCANNED_ROWS_MAX: Final = 2048
"""Larger directories are listed by the replicas: a copy would sort all its rows for each page."""

Changes = Iterable[tuple[bytes, bytes | None]]


def split_report(value: bytes) -> tuple[bytes, dict[int, Changes] | None]:
    """The method's own answer, and the changes of delegated objects; None if the update had no effect."""
    if not value.startswith(REPORT):
        return value, None
    answer, changes = msgpack.unpackb(value[len(REPORT) :], use_list=False)
    return answer, dict(changes)


class _Copy:
    __slots__ = ("confirmed", "rows", "size")

    def __init__(self, confirmed: float) -> None:
        self.rows: Final[dict[bytes, bytes | None]] = {}
        self.size = 0
        self.confirmed = confirmed


class Copies:
    """Whole states by object.  Any of them may be dropped at any time."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._copies: OrderedDict[int, _Copy] = OrderedDict()
        self._bytes, self._bytes_max = 0, bytes_max

    def has(self, obj: int) -> bool:
        """Whether there is a copy, however old."""
        return obj in self._copies

    def is_trusted(self, obj: int, now: float) -> bool:
        """Whether there is a copy that replicas have agreed with lately."""
        copy = self._copies.get(obj)
        return copy is not None and now < copy.confirmed + TRUSTED_S

    def is_large(self, obj: int) -> bool:
        """Whether scanning a copy costs more than asking."""
        return len(self._copies[obj].rows) > _SCANNED_ROWS_MAX

    def row(self, obj: int, key: bytes) -> bytes | None:
        """Of an object with a copy."""
        return self._copies[obj].rows.get(key)

    def views(self, objects: tuple[int, ...]) -> dict[int, Overlay]:
        """Objects for a method to run on, which leaves the copies as they are; those without a copy are empty."""
        views: dict[int, Overlay] = {}
        for obj in objects:
            copy = self._copies.get(obj)
            views[obj] = Overlay(NO_ROWS, b"", {} if copy is None else copy.rows)
        return views

    def change(self, obj: int, changes: dict[bytes, bytes | None], now: float) -> None:
        """Follow an update.  Changes that include the mark are a whole state."""
        if MARK_KEY in changes:
            self.drop(obj)
            self._copies[obj] = _Copy(now)
        copy = self._copies.get(obj)
        if copy is None:
            return
        before = copy.size
        for key, value in changes.items():
            copy.size += _bytes_of(key, value) - _bytes_of(key, copy.rows.pop(key, None))
            if value is not None:
                copy.rows[key] = value
        self._bytes += copy.size - before
        self._copies.move_to_end(obj)
        if ATTRIBUTES_ROW not in copy.rows:
            self.drop(obj)
        while self._bytes > self._bytes_max:
            self.drop(next(iter(self._copies)))

    def confirm(self, obj: int, asked: float) -> None:
        """Replicas that were asked at this time agree with a copy."""
        copy = self._copies.get(obj)
        if copy is not None and asked > copy.confirmed:
            copy.confirmed = asked

    def drop(self, obj: int) -> None:
        """Forget an object."""
        copy = self._copies.pop(obj, None)
        if copy is not None:
            self._bytes -= copy.size

    def clear(self) -> None:
        """Forget all objects."""
        self._copies.clear()
        self._bytes = 0


def _bytes_of(key: bytes, value: bytes | None) -> int:
    return 0 if value is None else _ROW_BYTES + len(key) + len(value)
