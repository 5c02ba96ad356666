"""The startup state that a replica keeps in its store, and what that state shows about a disk.

:mod:`startup` writes it as *notes*, the store's named values that belong to no object.  The server also reads it before
a replica exists, to find out whether a data directory is unused or another server's.
"""

import struct
from collections.abc import Callable, Iterable
from typing import Final

import msgpack

from qunfs.protocol.model.errors import DataLost
from qunfs.protocol.replica.incarnation_numbering import Incarnation
from qunfs.protocol.store.interface import StoreView

HAS_PAST: Final = b"has past"
"""Key of the flag that the server sets in a store that replaces an earlier one.

The peers may not know of the predecessor, because a Byzantine server may never have announced itself to them.
"""
OWN: Final = b"beginning"
"""Key of the server's own incarnation and start, and of the progress of its rebuild."""
STARTS: Final = b"starts"
"""Key of the server that owns the store, and of its recent start numbers."""
CORRECTED: Final = b"corrected"
"""Key of the flag that a store has corrected damaged rows without its peers, and so without a new incarnation."""
_REPAIRED: Final = b"repaired"
"""Key of the flag that a store was whole when it gave up damaged objects."""
_SINCE_EMPTY: Final = b"since empty"
"""Key of the incarnation in which a store was empty, and of its count of repairs.

The note is first written when that incarnation ends.
"""
_TWO_NUMBERS: Final = struct.Struct(">QQ")
_DAMAGED: Final = "this server's startup state is damaged: rebuild it from the others"


def has_objects(store: StoreView) -> bool:
    """Return whether a store holds the history of any object."""
    return len(store.histories(0, 1)[0]) > 0


def is_unused(store: StoreView) -> bool:
    """Return whether a store is fresh: no replica has begun an incarnation in it, and it holds no objects."""
    return store.note(OWN) == b"" and not has_objects(store)


def was_whole(store: StoreView) -> bool:
    """Return whether the objects that a store has yet to rebuild, if any, are damaged ones."""
    return store.note(_REPAIRED) != b""


def mark_was_whole(store: StoreView) -> None:
    """Record that a store had all objects until it gave up damaged ones."""
    store.set_note(_REPAIRED, b"1")


def owner_of(note: Callable[[bytes], bytes]) -> int | None:
    """Return the server that has started with a store, if any, given a function that reads the store's notes."""
    return parse_starts(note(STARTS), 0)[0]


def read_progress(store: StoreView) -> tuple[Incarnation, int, list[int], int] | None:
    """Return what :func:`write_progress` has stored, if anything.  Raise DataLost if it is damaged."""
    note = store.note(OWN)
    if not note:
        return None
    try:
        number, start, rebuilt_to, unsettled, rebuilt = msgpack.unpackb(note)
        return Incarnation(number, start), rebuilt_to, list(unsettled), rebuilt
    except (ValueError, TypeError, struct.error, msgpack.UnpackException) as error:
        raise DataLost(_DAMAGED) from error


def write_progress(
    store: StoreView, incarnation: Incarnation, rebuilt_to: int, unsettled: Iterable[int], rebuilt: int
) -> None:
    """Store the server's incarnation and start, and how far its rebuild has come."""
    store.set_note(OWN, msgpack.packb((*incarnation, rebuilt_to, list(unsettled), rebuilt)))


def parse_starts(note: bytes, latest: int) -> tuple[int | None, bool, list[int]]:
    """Parse what :func:`write_starts` has stored.  If it lists no start, ``latest`` is the only one."""
    if not note:
        return None, True, [latest]
    try:
        owner, has_served, starts = msgpack.unpackb(note)
        return int(owner), bool(has_served), [int(start) for start in starts] or [latest]
    except (ValueError, TypeError, struct.error, msgpack.UnpackException) as error:
        raise DataLost(_DAMAGED) from error


def write_starts(store: StoreView, owner: int, has_served: bool, starts: list[int]) -> None:
    """Store the server that owns the data, whether it has served since its last start, and its recent starts."""
    store.set_note(STARTS, msgpack.packb((owner, has_served, starts)))


def read_since_empty(store: StoreView) -> tuple[int, int] | None:
    """Return the incarnation in which a store was empty and its count of repairs, unless it is still in that one.

    Without the note, the store's last incarnation has to stand for it.
    """
    note = store.note(_SINCE_EMPTY)
    return _TWO_NUMBERS.unpack(note) if len(note) == _TWO_NUMBERS.size else None


def write_since_empty(store: StoreView, incarnation: int, repairs: int) -> None:
    """Store the incarnation in which a store was empty, and the number of its repairs since then."""
    store.set_note(_SINCE_EMPTY, _TWO_NUMBERS.pack(incarnation, repairs))
