"""The change feed for mirrors: the newest version of each object, including tombstones, and the changed rows.

A row of the feed is an object's id followed by the packed timestamp of its newest version, or by ``DEAD`` for a
tombstone.
"""

from typing import Final

from qunfs.protocol.model.change_feed_pages import DEAD, ID_BYTES, ROWS_MAX, ChangeFeedPage
from qunfs.protocol.model.errors import MalformedMessage, ObjectDamaged, ObjectReaped
from qunfs.protocol.model.history import ZERO_TIMESTAMP, parse_history_untrusted
from qunfs.protocol.model.messages import TOMBSTONE, Sync, SyncReply
from qunfs.protocol.model.methods import FIRST_ROW, TYPE_KEY
from qunfs.protocol.store.interface import StoreView

_UNKNOWN: Final = ZERO_TIMESTAMP.pack()
"""The version reported for a damaged object: the zero timestamp, which carries no information."""


def changes_of(store: StoreView, cursor: bytes, wall_ns: int) -> ChangeFeedPage:
    """Return the page of the change feed that follows ``cursor``."""
    return store.change_log().changes(cursor, wall_ns, lambda after: _page(store, after), lambda key: _row(store, key))


def changed_rows(store: StoreView, question: Sync, types: set[bytes] | None) -> SyncReply:
    """Return the rows that differ between two versions of an object, according to the row log.

    If ``types`` is given, answer only for objects of those types, and omit the protocol's internal rows.
    """
    obj = question.obj
    log = store.row_log()
    if types is not None and store.open(obj, store.history(obj).head.src).get(TYPE_KEY) not in types:
        return SyncReply(False, b"", (), False)
    log.watch(obj)
    rows = log.difference(obj, question.base.pack(), question.target.pack())
    shown = [row for row in rows or [] if types is None or row[0] >= FIRST_ROW]
    return SyncReply(rows is not None, b"", tuple(shown), False)


def _page(store: StoreView, after: bytes) -> list[bytes]:
    listed = store.histories(int.from_bytes(after, "big"), ROWS_MAX)[0]
    return [obj.to_bytes(ID_BYTES, "big") + _version_in(wire, obj) for obj, wire in listed]


def _version_in(wire: bytes, obj: int) -> bytes:
    if wire == TOMBSTONE:
        return DEAD
    try:
        return parse_history_untrusted(wire, obj, cached=False).head.packed_src
    except MalformedMessage:
        return _UNKNOWN


def _row(store: StoreView, key: bytes) -> bytes:
    try:
        return key + store.history(int.from_bytes(key, "big")).head.packed_src
    except ObjectReaped:
        return key + DEAD
    except ObjectDamaged:
        return key + _UNKNOWN
