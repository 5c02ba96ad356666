"""Replica methods with which a resize copies the raw rows of objects, including the protocol's own rows.

A *page* has the rows between two positions.  A position is a key and an offset into its value, because a value may be
too long for one argument.  Except for :func:`read_namespace`, these methods can be called only with the credentials of
a resize.
"""

from collections.abc import Mapping
from typing import Any, Final

from qunfs.objects.ids import ATTRIBUTES_TYPE, DIRECTORY_TYPE, type_of
from qunfs.objects.own_type_ids import OWN_TYPE, is_own
from qunfs.objects.registry import REGISTRY
from qunfs.protocol.model.methods import FINAL_KEY, FIRST_ROW, TYPE_KEY, Method, MethodClass, MethodFailed, ObjectView
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import WHOLE_DUMPS
from qunfs.protocol.model.removal import LONG_AGO

READ: Final = "move.read"
READ_NAMESPACE: Final = "move.namespace"
PUT: Final = "move.put"
PAGE_BYTES: Final = 48 * 1024
"""Target size of one page of copied rows.  A page that exceeds it by one chunk still fits into an argument."""
_CHUNK_BYTES: Final = 8 * 1024
_FRAMING_BYTES: Final = 16
"""Allowance for the offset and the msgpack framing of each chunk."""
_REMOVED: Final = pack(([(FINAL_KEY, 0, LONG_AGO)], None))
"""The page of an object that was removed long ago: only the row that marks it as removed."""


def read(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Return one page of an object's raw rows from the given (key, offset), and the next position or None.

    The page is a list of (key, offset, chunk).  A tombstone reads as an object that was removed long ago.
    """
    start, skipped = context.argument
    view = views[context.objects[0]]
    if view.get(FINAL_KEY) == b"":  # This is how a method sees a tombstone: removed, but without a time.
        return _REMOVED
    return _page(view, start, skipped, _CHUNK_BYTES)


def read_namespace(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Return a page of rows like :func:`read`, but with whole values and without replication metadata.

    An object reads as empty unless it has the type that its id implies: file, directory or user-defined object.
    """
    obj = context.objects[0]
    if views[obj].get(FINAL_KEY) is not None:
        return _REMOVED
    # The fsck of protocol 18 asks in protocol 17, and would accuse a replica that answers unlike its own.
    kind = OWN_TYPE if is_own(obj) and context.protocol >= WHOLE_DUMPS else type_of(obj)
    if views[obj].get(TYPE_KEY) != kind.encode():
        return pack(([], None))
    return _page(views[obj], max(context.argument[0], FIRST_ROW), 0, 1 << 30)


def _page(view: ObjectView, start: bytes, skipped: int, chunk_bytes: int) -> bytes:
    """Pack a page that begins ``skipped`` bytes into the value of ``start``.  Values are cut into ``chunk_bytes``."""
    chunks: list[tuple[bytes, int, bytes]] = []
    size = 0
    for key, value in view.scan(start):
        first_offset = skipped if key == start else 0
        for offset in range(first_offset, len(value) or 1, chunk_bytes):  # An empty value has one empty chunk.
            if size >= PAGE_BYTES:
                return pack((chunks, (key, offset)))
            chunks.append((key, offset, value[offset : offset + chunk_bytes]))
            size += len(key) + len(chunks[-1][2]) + _FRAMING_BYTES
    return pack((chunks, None))


def put(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Replace key ranges of objects by the given pages of rows.  Each page is (id, first key, end key, chunks).

    The method is idempotent.  It fails if one of the objects has been removed for good, since no update may follow
    that.
    """
    for view in views.values():
        if view.get(FINAL_KEY) is not None:
            return MethodFailed(pack(False))
    pages: Any = context.argument
    for obj, start, stop, chunks in pages:
        _put_page(views[obj], start, stop, chunks)
    return pack(True)


def _put_page(view: ObjectView, start: bytes, stop: bytes | None, chunks: Any) -> None:
    """Make the rows from ``start`` up to ``stop`` equal to the chunks.

    Only rows that differ are written, so copying a large directory again uses no extra space.
    """
    existing = dict(view.scan(start, stop))
    for key, offset, chunk in chunks:
        value = (view.get(key) or b"")[:offset] + chunk if offset else chunk
        if existing.pop(key, None) != value:
            view.put(key, value)
    for key in existing:
        view.delete(key)


REGISTRY.register(Method(READ, 1, MethodClass.QUERY, read, raw=True))
REGISTRY.register(Method(READ_NAMESPACE, 1, MethodClass.QUERY, read_namespace, raw=True, for_admins=True))
REGISTRY.mirrored.update((DIRECTORY_TYPE.encode(), ATTRIBUTES_TYPE.encode(), OWN_TYPE.encode()))
REGISTRY.register(Method(PUT, 1, MethodClass.UPDATE, put, grows=True, alone=True, raw=True))
