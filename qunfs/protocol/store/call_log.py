"""The records of a store's log: what it was told since the commit before, and how many versions it kept then."""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import LT_BYTES
from qunfs.protocol.store.layout import BURIED

KEPT: Final = struct.Struct(">I")
"""How a record begins: the number of versions kept outside a history."""
LENGTH: Final = struct.Struct(">I")
_OBJECT: Final = struct.Struct(">cQ")


class Call(NamedTuple):
    """``add_version`` with a version's timestamp and stored record, or ``set_history`` with b"" and a history.

    ``bury`` has neither.
    """

    obj: int
    lt: bytes
    entry: bytes
    buries: bool = False


def calls_in(record: bytes) -> Iterator[Call]:
    """What a record says, in order.  Raises LocalError and struct.error when it is not whole."""
    at = KEPT.size
    while at < len(record):
        kind, obj = _OBJECT.unpack_from(record, at)
        at += _OBJECT.size
        if kind == BURIED:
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
    """A call as it lies in a record."""
    if call.buries:
        return _OBJECT.pack(BURIED, call.obj)
    kind = b"v" if call.lt else b"o"
    return b"".join((_OBJECT.pack(kind, call.obj), call.lt, LENGTH.pack(len(call.entry)), call.entry))
