"""The format of the store's write-ahead log.

Each log record has the calls that changed the store since the previous commit, and the limit on old versions that
applied to them.

After the header ``KEPT``, each call starts with a letter and the id of its object.  The letter is that of the row
that the call writes (:mod:`layout`): "v" for ``add_version``, "o" for ``set_history``, and "z" for ``reap``.
"""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import LT_BYTES
from qunfs.protocol.store.layout import REAPED

KEPT: Final = struct.Struct(">I")
"""Header of a log record: the limit on old versions per object that applied to the logged calls."""
LENGTH: Final = struct.Struct(">I")
_OBJECT: Final = struct.Struct(">cQ")


class Call(NamedTuple):
    """One logged call to the store.

    For ``add_version``, ``lt`` is the version's timestamp and ``entry`` is its stored record.  For ``set_history``,
    ``lt`` is empty and ``entry`` is the history.  For ``reap``, both are empty.
    """

    obj: int
    lt: bytes
    entry: bytes
    reaps: bool = False


def calls_in(record: bytes) -> Iterator[Call]:
    """Yield the calls in a log record, in order.  Raises LocalError or struct.error if the record is malformed."""
    at = KEPT.size
    while at < len(record):
        kind, obj = _OBJECT.unpack_from(record, at)
        at += _OBJECT.size
        if kind == REAPED:
            yield Call(obj, b"", b"", True)
            continue
        if kind not in (b"v", b"o"):
            raise LocalError(f"an entry of kind {kind!r}")
        lt = record[at : at + LT_BYTES] if kind == b"v" else b""
        at += len(lt)
        end = at + LENGTH.size + LENGTH.unpack_from(record, at)[0]
        if end > len(record):
            raise LocalError("a truncated entry")
        yield Call(obj, lt, record[at + LENGTH.size : end])
        at = end


def packed(call: Call) -> bytes:
    """Serialize a call for a log record."""
    if call.reaps:
        return _OBJECT.pack(REAPED, call.obj)
    kind = b"v" if call.lt else b"o"
    return b"".join((_OBJECT.pack(kind, call.obj), call.lt, LENGTH.pack(len(call.entry)), call.entry))
