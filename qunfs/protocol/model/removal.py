"""Helpers for removed objects.  The version that removes an object is *final*: no later version may build on it."""

import struct
from collections.abc import Iterable
from typing import Final

from qunfs.protocol.model.methods import FINAL_KEY, TYPE_KEY, ObjectView

_WORD: Final = struct.Struct(">Q")
LONG_AGO: Final = bytes(8)
"""The removal time that marks a tombstone which a cluster resize has copied to the new servers.

The copy is an object version that has no other row.
"""
HOME_IS_REAPED: Final = bytes(8)
"""The ``Code.GONE`` answer for an update whose duplicate-request cache was on an object that is now a tombstone.

It is used for tombstones that a resize has copied.  It cannot be mistaken for a list of ids, because no object has id
0.
"""


def make_final(view: ObjectView, now_ns: int) -> None:
    """Mark an object as removed.  The calling method must already have deleted all rows that methods can see."""
    view.put(FINAL_KEY, _WORD.pack(now_ns))


def removed_at(view: ObjectView) -> int | None:
    """Return the time in ns at which the object was removed, or None if this version does not remove it."""
    row = view.get(FINAL_KEY)
    return None if row is None else int.from_bytes(row[: _WORD.size], "big")


def rows_of_removed(kind: str) -> dict[bytes, bytes | None]:
    """Return the state that a method sees for an object that the request omits: removed, but without a removal time."""
    return {TYPE_KEY: kind.encode(), FINAL_KEY: b""}


def pack_ids(objects: Iterable[int]) -> bytes:
    """Pack object ids into the answer that accompanies ``Code.GONE``."""
    return b"".join([_WORD.pack(obj) for obj in objects])


def unpack_ids(answer: bytes) -> frozenset[int]:
    """Return the object ids in a ``Code.GONE`` answer."""
    return frozenset([int.from_bytes(answer[at : at + _WORD.size], "big") for at in range(0, len(answer), _WORD.size)])
