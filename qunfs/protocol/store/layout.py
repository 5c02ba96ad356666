"""The key layout of the store's rows, and the prefix of an object's header.

    "m"                    the store's format, and a digest of the initial state (genesis)
    "c"                    object counts (:mod:`object_counts`)
    "n" name               the replica's metadata about itself and its peers
    "o" id                 header: time of writing, root of the version tree, replica history
    "r" id key             a value in the state of the head version
    "v" id timestamp       a version's record: parent, answer, changes
    "q" id                 an idle object's "o", "r" and "v" rows, compressed into one (:mod:`idle_compression`)
    "e" id                 the removal time, if the head version is final
    "x" id                 marks the object's data as damaged
    "z" id                 tombstone: nothing else is left of the object

Large states use "d", "g" and "s" (:mod:`large_states`).  Active objects, idle objects and tombstones have separate key
ranges, so that a checkpoint or a listing touches only the database pages that it needs.
"""

import struct
from collections.abc import Iterator
from typing import Final

from qunfs.protocol.store.interface import Rows, end_of

META: Final = b"m"
COUNTS: Final = b"c"
NOTE: Final = b"n"
HEADER: Final = b"o"
STATE: Final = b"r"
RECORDS: Final = b"v"
PACKED: Final = b"q"
ENDED: Final = b"e"
DAMAGED: Final = b"x"
REAPED: Final = b"z"
BUILT: Final = b"s"
BASE_RANGES: Final = b"g"
UNUSED: Final = b"d"

AT_REST: Final = b"\xff"
"""Header prefix of an idle object that was pruned, but is too large to compress into one row."""
_WRITTEN: Final = b"\xfe"
"""Header prefix of an active object, followed by the time of writing in milliseconds.

A header without a prefix starts with a logical time below 2^63, so it cannot be mistaken for one with a prefix.
"""
_KEY: Final = struct.Struct(">cQ")
ID_END: Final = _KEY.size
"""Length of the letter and id with which an object's keys start.  A header's time prefix has the same length."""
_ID_MAX: Final = (1 << 64) - 1


def key_of(kind: bytes, obj: int) -> bytes:
    """Return the key of an object's row of this kind, or the common prefix if it has several such rows."""
    return _KEY.pack(kind, obj)


def rows_after(rows: Rows, kind: bytes, after: int, most: int) -> Iterator[tuple[int, bytes]]:
    """Yield (id, value) for up to ``most`` rows with ids above ``after``.  ``kind`` must have one row per object."""
    if after >= _ID_MAX:
        return
    for key, value in rows.scan(key_of(kind, after + 1), end_of(kind)):
        if most <= 0:
            return
        most -= 1
        yield int.from_bytes(key[1:], "big"), value


def stamp(time_ms: int) -> bytes:
    """Return the header prefix that records a time of writing, or empty bytes if ``time_ms`` is 0 (no clock)."""
    return _KEY.pack(_WRITTEN, time_ms) if time_ms else b""


def written_ms(header: bytes) -> int:
    """Return the time in milliseconds at which a header was written, or 0 if it records none."""
    return int.from_bytes(header[1:ID_END], "big") if header.startswith(_WRITTEN) else 0


def bare(header: bytes) -> bytes:
    """Strip a header's prefix, leaving the root of the version tree and the history."""
    if header.startswith(_WRITTEN):
        return header[ID_END:]
    return header[len(AT_REST) :] if header.startswith(AT_REST) else header
