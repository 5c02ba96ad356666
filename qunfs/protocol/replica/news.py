"""A replica lists the newest version of each object for a resize, tombstones included."""

from typing import Final

from qunfs.protocol.model.errors import MalformedMessage, ObjectBuried, ObjectDamaged
from qunfs.protocol.model.history import ZERO_TIMESTAMP, parse_history_untrusted
from qunfs.protocol.model.messages import TOMBSTONE
from qunfs.protocol.model.news import DEAD, ID_BYTES, ROWS_MAX, News
from qunfs.protocol.store.interface import StoreView

_UNKNOWN: Final = ZERO_TIMESTAMP.pack()
"""A damaged object is listed with the version that says nothing."""


def news_of(store: StoreView, cursor: bytes, wall_ns: int) -> News:
    """Return the page that follows a cursor."""
    return store.change_log().news(cursor, wall_ns, lambda after: _page(store, after), lambda key: _row(store, key))


def _page(store: StoreView, after: bytes) -> list[bytes]:
    listed = store.histories(int.from_bytes(after, "big"), ROWS_MAX)[0]
    return [obj.to_bytes(ID_BYTES, "big") + _version_in(wire, obj) for obj, wire in listed]


def _version_in(wire: bytes, obj: int) -> bytes:
    if wire == TOMBSTONE:
        return DEAD
    try:
        return parse_history_untrusted(wire, obj).head.packed_src
    except MalformedMessage:
        return _UNKNOWN


def _row(store: StoreView, key: bytes) -> bytes:
    try:
        return key + store.history(int.from_bytes(key, "big")).head.packed_src
    except ObjectBuried:
        return key + DEAD
    except ObjectDamaged:
        return key + _UNKNOWN
