"""List a store's objects page by page, so that tools can find objects that no directory entry refers to.

Listing bypasses the store's cache, so that it does not evict the objects in use.

In this module, ``waiting`` maps the id of each object with unwritten changes to that object, which overrides its
rows.
"""

from collections.abc import Collection, Container, Mapping
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage, ObjectDamaged
from qunfs.protocol.model.history import LT_BYTES, parse_history_untrusted
from qunfs.protocol.model.messages import TOMBSTONE, Listed
from qunfs.protocol.model.methods import RESERVED_PREFIX
from qunfs.protocol.store.cached_object import CachedObject
from qunfs.protocol.store.idle_compression import unpack_resting
from qunfs.protocol.store.interface import Overlay, Rows
from qunfs.protocol.store.large_states import RANGE_BYTES, base_ranges_key
from qunfs.protocol.store.layout import HEADER, PACKED, REAPED, STATE, bare, key_of, rows_after

_VISIBLE: Final = RESERVED_PREFIX[:-1] + bytes((RESERVED_PREFIX[-1] + 1,))
"""The lowest key that methods can see."""
_NOTHING: Final[dict[bytes, bytes | None]] = {}


def page(
    rows: Rows, waiting: Mapping[int, CachedObject], damaged: Container[int], after: int, most: int
) -> tuple[list[Listed], bool]:
    """List up to ``most`` undamaged objects with ids above ``after``, and return whether more follow.

    The list covers both the stored rows and the unwritten objects in ``waiting``.  Raises StorageError, in particular
    ObjectDamaged for an object that is newly found to be damaged.
    """
    headers = _next(rows, HEADER, damaged, after, most)
    packed = _next(rows, PACKED, damaged, after, most)
    ids = sorted({*headers, *packed, *[obj for obj in waiting if obj > after]})
    listed: list[Listed] = []
    for obj in ids[:most]:
        cached = waiting.get(obj)
        try:
            if cached is not None:
                listed.append(Listed(obj, cached.history.head.src, _is_present(rows, cached.prefix, cached.rows)))
            elif obj in headers:
                listed.append(_list_plain(rows, obj, headers[obj]))
            else:
                listed.append(_list_compressed(obj, packed[obj]))
        except MalformedMessage as error:
            raise ObjectDamaged(obj) from error
    return listed, len(ids) > most


def page_of_histories(
    rows: Rows,
    waiting: Mapping[int, CachedObject],
    damaged: Collection[int],
    after: int,
    most: int,
    reaped: Collection[int] = (),
    tombstones: bool = True,
) -> tuple[list[tuple[int, bytes]], bool]:
    """Return up to ``most`` (id, serialized history) pairs with ids above ``after``, and whether more follow.

    A damaged object is listed with an empty history even if all its rows are gone, so that it is not mistaken for an
    object that never existed.  ``reaped`` has the objects whose tombstones are not yet written.
    """
    packed = dict(rows_after(rows, PACKED, after, most + 1))
    found = {obj: bare(header)[LT_BYTES:] for obj, header in rows_after(rows, HEADER, after, most + 1)}
    found.update({obj: cached.history.wire for obj, cached in waiting.items() if obj > after})
    found.update({obj: b"" for obj in damaged if obj > after})
    if tombstones:
        found.update({obj: TOMBSTONE for obj, _ in rows_after(rows, REAPED, after, most + 1)})
    found.update({obj: TOMBSTONE for obj in reaped if obj > after})
    ids = sorted({*found, *packed})
    return [(obj, found[obj] if obj in found else _history_in(packed[obj])) for obj in ids[:most]], len(ids) > most


def _next(rows: Rows, kind: bytes, left_out: Container[int], after: int, most: int) -> dict[int, bytes]:
    """Return the values of the next ``most + 1`` rows of a kind by object id, skipping the ids in ``left_out``."""
    found: dict[int, bytes] = {}
    # 1 << 62 stands for no limit, since skipped rows must not count.  The loop ends itself.
    for obj, value in rows_after(rows, kind, after, 1 << 62):
        if obj not in left_out:
            found[obj] = value
            if len(found) > most:
                break
    return found


def _history_in(row: bytes) -> bytes:
    try:
        return unpack_resting(row).history
    except MalformedMessage:
        return b""


def _list_plain(rows: Rows, obj: int, header: bytes) -> Listed:
    head = parse_history_untrusted(bare(header)[LT_BYTES:], obj, cached=False).head
    base_ranges = rows.get(base_ranges_key(obj))
    prefix = key_of(STATE, obj) if base_ranges is None else base_ranges[:RANGE_BYTES]
    return Listed(obj, head.src, _is_present(rows, prefix, _NOTHING))


def _list_compressed(obj: int, row: bytes) -> Listed:
    history, state, _, _ = unpack_resting(row)
    head = parse_history_untrusted(history, obj, cached=False).head
    return Listed(obj, head.src, max(state, default=b"") >= _VISIBLE)


def _is_present(rows: Rows, prefix: bytes, under: Mapping[bytes, bytes | None]) -> bool:
    """Return whether a state has any row that methods can see."""
    return next(Overlay(rows, prefix, under).scan(_VISIBLE), None) is not None
