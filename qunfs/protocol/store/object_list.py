"""Which objects a store holds, a page at a time, for finding those that no name leads to any more.

Listing bypasses the store's cache, so that it does not evict the objects in use.
"""

import struct
from collections.abc import Collection, Container, Mapping
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage, ObjectDamaged
from qunfs.protocol.model.history import LT_BYTES, parse_history_untrusted
from qunfs.protocol.model.messages import Listed
from qunfs.protocol.model.operation import RESERVED_PREFIX
from qunfs.protocol.store.held_object import HeldObject
from qunfs.protocol.store.interface import Overlay, Rows
from qunfs.protocol.store.large_states import AREA_BYTES, grounds_key

_ID: Final = struct.Struct(">Q")
_HEADERS: Final = b"o"
_AFTER_HEADERS: Final = b"p"
_HEAD_ROWS: Final = b"r"
_VISIBLE: Final = RESERVED_PREFIX[:-1] + bytes((RESERVED_PREFIX[-1] + 1,))
"""Where the keys begin that methods see."""
_NOTHING: Final[dict[bytes, bytes | None]] = {}


def page(
    rows: Rows, waiting: Mapping[int, HeldObject], damaged: Container[int], after: int, most: int
) -> tuple[list[Listed], bool]:
    """Objects with the next higher ids, and whether there are more; damaged ones are left out.

    They lie in the rows, by the headers that the store writes, or wait to be written.  Raises StorageError, of which
    ObjectDamaged names one more.
    """
    headers: dict[int, bytes] = {}
    for key, header in rows.scan(_HEADERS + _ID.pack(after + 1), _AFTER_HEADERS):
        obj = int.from_bytes(key[len(_HEADERS) :], "big")
        if obj not in damaged:
            headers[obj] = header
            if len(headers) > most:
                break
    ids = sorted({*headers, *[obj for obj in waiting if obj > after]})
    return [_listed(rows, obj, headers.get(obj), waiting.get(obj)) for obj in ids[:most]], len(ids) > most


def page_of_histories(
    rows: Rows, waiting: Mapping[int, HeldObject], damaged: Collection[int], after: int, most: int
) -> tuple[list[tuple[int, bytes]], bool]:
    """The histories of the objects with the next higher ids, packed, and whether there are more.

    A damaged one has no bytes, also if all its rows are gone: it must not pass for one that nobody has ever made.
    """
    found: dict[int, bytes] = {}
    for key, header in rows.scan(_HEADERS + _ID.pack(after + 1), _AFTER_HEADERS):
        found[int.from_bytes(key[len(_HEADERS) :], "big")] = header[LT_BYTES:]
        if len(found) > most:
            break
    found.update({obj: known.history.wire for obj, known in waiting.items() if obj > after})
    found.update({obj: b"" for obj in damaged if obj > after})
    ids = sorted(found)
    return [(obj, b"" if obj in damaged else found[obj]) for obj in ids[:most]], len(ids) > most


def _listed(rows: Rows, obj: int, header: bytes | None, known: HeldObject | None) -> Listed:
    if known is not None:
        head, view = known.history.head, Overlay(rows, known.prefix, known.rows)
    else:
        assert header is not None
        try:
            head = parse_history_untrusted(header[LT_BYTES:], obj).head
        except MalformedMessage as error:
            raise ObjectDamaged(obj) from error
        grounds = rows.get(grounds_key(obj))
        view = Overlay(rows, _HEAD_ROWS + _ID.pack(obj) if grounds is None else grounds[:AREA_BYTES], _NOTHING)
    return Listed(obj, head.src, next(view.scan(_VISIBLE), None) is not None)
