"""An object at rest: header, state and the versions of its history, deflated together in one row.

They repeat each other's timestamps, attributes and answers, so that together they take a fraction.  The bytes are each
replica's own affair: nothing that leaves it is made from them.
"""

import zlib
from typing import Final, NamedTuple

import msgpack

from qunfs.protocol.model.errors import MalformedMessage

ROW_BYTES_MAX: Final = 2000
"""A longer value takes whole pages of its own."""
PLAIN_BYTES_MAX: Final = 16 * 1024
"""More is not worth trying, and would weigh on the cache."""
_RAW: Final = -13
"""Deflate without a frame, and with a small window: to set up a large one takes longer than the work."""
_MEMORY_LEVEL: Final = 5


class Resting(NamedTuple):
    """The rows that the object would have otherwise, less the kind and id in front of their keys."""

    header: bytes
    state: dict[bytes, bytes]
    records: dict[bytes, bytes]


def pack_resting(resting: Resting) -> bytes | None:
    """The row, unless it would be too long."""
    plain = msgpack.packb((resting.header, resting.state, resting.records))
    if len(plain) > PLAIN_BYTES_MAX:
        return None
    deflater = zlib.compressobj(zlib.Z_DEFAULT_COMPRESSION, zlib.DEFLATED, _RAW, _MEMORY_LEVEL)
    row = deflater.compress(plain) + deflater.flush()
    return row if len(row) <= ROW_BYTES_MAX else None


def unpack_resting(row: bytes) -> Resting:
    """What a row holds.  Raises MalformedMessage."""
    try:
        header, state, records = msgpack.unpackb(zlib.decompressobj(_RAW).decompress(row, PLAIN_BYTES_MAX))
        for part in (header, *state, *state.values(), *records, *records.values()):
            if not isinstance(part, bytes):
                raise TypeError("no bytes")
        return Resting(header, state, records)
    except (zlib.error, ValueError, TypeError, AttributeError, msgpack.UnpackException) as error:
        raise MalformedMessage("damaged row of an object at rest") from error
