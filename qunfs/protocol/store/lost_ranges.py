"""Ranges of ids in which a store may have lost whole objects, together with a page of its database.

In such a range, an object without rows is *unknown*: it may never have existed, or may be lost.  The store treats it
as damaged until the peers have listed the range (:mod:`qunfs.protocol.replica.range_search`).
"""

import struct
from collections.abc import Iterable
from typing import Final

LOST_RANGES: Final = b"lost ranges"
"""Key of the note that lists the ranges."""
MARK_COUNT: Final = b"damage marks"
"""Key of the note that counts the rows that mark objects as damaged.

If a page of the database is lost, this count shows whether any such rows were on it.
"""
_RANGE: Final = struct.Struct(">QQ")

IdRange = tuple[int, int]
"""The first and the last id of a range."""


def pack_ranges(ranges: Iterable[IdRange]) -> bytes:
    """Serialize ranges in ascending order, joining those that overlap."""
    joined: list[IdRange] = []
    for first, last in sorted(ranges):
        if joined and first <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(joined[-1][1], last))
        else:
            joined.append((first, last))
    return b"".join([_RANGE.pack(first, last) for first, last in joined])


def unpack_ranges(packed: bytes) -> list[IdRange]:
    """Parse the result of :func:`pack_ranges`."""
    return [(first, last) for first, last in _RANGE.iter_unpack(packed)]


def is_in(ranges: Iterable[IdRange], obj: int) -> bool:
    """Return whether an id lies in one of the ranges."""
    return any(first <= obj <= last for first, last in ranges)
