"""Where the rows of a store lie, and how the header of an object begins.

    "m"                    format and genesis that the rows were made for
    "c"                    how many objects there are (:mod:`census`)
    "n" name               what the replica notes of itself and others
    "o" id                 header: when it was written, root of the tree, replica history
    "r" id key             value in the head
    "v" id timestamp       parent, answer, changes
    "q" id                 these three in one, of an object at rest (:mod:`resting`)
    "e" id                 its head is final, and since when
    "x" id                 its data is damaged
    "z" id                 tombstone: nothing else is left of it

Large states have "d", "g" and "s" (:mod:`large_states`).  Objects in use, objects at rest and tombstones lie apart, so
that neither a checkpoint nor a listing has to go through the pages of those that it is not about.
"""

import struct
from collections.abc import Iterator
from typing import Final

from qunfs.protocol.store.interface import Rows, end_of

HEADER: Final = b"o"
STATE: Final = b"r"
RECORDS: Final = b"v"
PACKED: Final = b"q"
ENDED: Final = b"e"
DAMAGED: Final = b"x"
BURIED: Final = b"z"

AT_REST: Final = b"\xff"
"""In front of the header of an object that rests, but is too large for one row."""
_WRITTEN: Final = b"\xfe"
"""In front of any other, with a time in milliseconds.  A bare header begins with a logical time, below 2^63."""
_KEY: Final = struct.Struct(">cQ")
ID_END: Final = _KEY.size
_ID_MAX: Final = (1 << 64) - 1


def key_of(kind: bytes, obj: int) -> bytes:
    """The key of an object's row, or how the keys of several begin."""
    return _KEY.pack(kind, obj)


def rows_after(rows: Rows, kind: bytes, after: int, most: int) -> Iterator[tuple[int, bytes]]:
    """The next rows of a kind that an object has one of: id and value."""
    if after >= _ID_MAX:
        return
    for key, value in rows.scan(key_of(kind, after + 1), end_of(kind)):
        if most <= 0:
            return
        most -= 1
        yield int.from_bytes(key[1:], "big"), value


def stamp(time_ms: int) -> bytes:
    """What stands in front of a header that is written at a time; nothing where the store has no clock."""
    return _KEY.pack(_WRITTEN, time_ms) if time_ms else b""


def written_ms(header: bytes) -> int:
    """When a header was written; 0 if it does not say."""
    return int.from_bytes(header[1:ID_END], "big") if header.startswith(_WRITTEN) else 0


def bare(header: bytes) -> bytes:
    """Root and history."""
    if header.startswith(_WRITTEN):
        return header[ID_END:]
    return header[len(AT_REST) :] if header.startswith(AT_REST) else header
