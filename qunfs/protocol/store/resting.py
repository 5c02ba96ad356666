"""An object at rest: its history, the head's state and the way back to the base's, deflated together in one row.

They repeat each other's timestamps and attributes, so that together they take a fraction.  An answer is kept only where
it ends one of the values, as in the duplicate cache.  The bytes are each replica's own affair: nothing that leaves it
is made from them.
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
_DICTIONARY: Final = bytes.fromhex(
    "c4020074c403646972 c40161c44102000001ed00000002000003e8000003e8 0000000000001000"  # a directory
    "01000001b400000001000003e8000003e800000000"  # a user's file
    "9300c09193cf c17292c4759300c09193cf 9300cf 9192cf 9192c40161c45101000001a400000001"  # an answer
    "c402006cc4108000000001 0000000000000001 c4020074c40461747472"  # mark and type
    "c40161c45101000001a400000001 000000000000000000000000000000"  # attributes
    "c416006400000001 c4ed00000000000000fff3 c0c40161c44101000001a400000001"  # an entry, and the way back
    "000000000000000000000000000000000000000000000000"
    "00020102 00000000000000010000000001 "  # a history of two updates, the first of which made the object
    "000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000"
    "0101 00000000000000020000000001"
)
"""Bytes that most rows have, which saves a sixth.  Part of the format: no row can be read with another."""


class Resting(NamedTuple):
    """All that is kept."""

    history: bytes
    state: dict[bytes, bytes]
    back: dict[bytes, bytes | None]
    """What the base's state differs in; nothing if that is the initial one."""
    answers: list[bytes]
    """Of the head and of the base."""


def pack_resting(resting: Resting) -> bytes | None:
    """The row, unless it would be too long."""
    values = [*resting.state.values(), *resting.back.values()]
    places: list[int] = []
    for answer in resting.answers:
        places += _place_of(answer, values)
    plain = msgpack.packb((resting.history, resting.state, resting.back, places))
    if len(plain) > PLAIN_BYTES_MAX:
        return None
    deflater = zlib.compressobj(zlib.Z_DEFAULT_COMPRESSION, zlib.DEFLATED, _RAW, _MEMORY_LEVEL, zdict=_DICTIONARY)
    row = deflater.compress(plain) + deflater.flush()
    return row if len(row) <= ROW_BYTES_MAX else None


def unpack_resting(row: bytes) -> Resting:
    """What a row holds.  Raises MalformedMessage."""
    try:
        plain = zlib.decompressobj(_RAW, _DICTIONARY).decompress(row, PLAIN_BYTES_MAX)
        history, state, back, (head_at, head_length, base_at, base_length) = msgpack.unpackb(plain)
        values = [*state.values(), *back.values()]
        for part in (history, *state, *state.values(), *back, *[value for value in back.values() if value is not None]):
            if not isinstance(part, bytes):
                raise TypeError("no bytes")
        head_answer = values[head_at][-head_length:] if head_length else b""
        return Resting(history, state, back, [head_answer, values[base_at][-base_length:] if base_length else b""])
    except (zlib.error, ValueError, TypeError, IndexError, AttributeError, msgpack.UnpackException) as error:
        raise MalformedMessage("damaged row of an object at rest") from error


def _place_of(answer: bytes, values: list[bytes | None]) -> list[int]:
    """Which value ends with an answer, and its length; that is 0 if none does."""
    for at, value in enumerate(values):
        if answer and value is not None and value.endswith(answer):
            return [at, len(answer)]
    return [0, 0]
