"""The compressed single-row format of an idle ("resting") object.

Each replica decides for itself when an object has been idle for ``rest_after``, and does not compress while its disk is
nearly full.  The row has the history, the head's state, and the changes that lead back to the base's state.  These
repeat each other's timestamps and attributes, so they deflate well together.  The answer of the update that made a
version is kept only if some value in the row ends with it, as an entry of the duplicate-request cache does.  The row
then refers to that value.

The compressed bytes may differ between replicas: nothing that a replica sends depends on them.
"""

import zlib
from typing import Final, NamedTuple

import msgpack

from qunfs.protocol.model.errors import MalformedMessage

ROW_BYTES_MAX: Final = 2000
"""Maximum size of a compressed row.  A longer value would occupy whole database pages of its own."""
PLAIN_BYTES_MAX: Final = 16 * 1024
"""Maximum uncompressed size.  Larger objects are unlikely to fit into a row, and would burden the cache."""
_RAW: Final = -13
"""The zlib ``wbits`` for raw deflate with a small window.  Setting up a large window takes longer than compressing."""
_MEMORY_LEVEL: Final = 5
_DICTIONARY: Final = bytes.fromhex(
    "c4020074c403646972 c40161c44102000001ed00000002000003e8000003e8 0000000000001000"  # A directory.
    "01000001b400000001000003e8000003e800000000"  # A user's file.
    "9300c09193cf c17292c4759300c09193cf 9300cf 9192cf 9192c40161c45101000001a400000001"  # An answer.
    "c402006cc4108000000001 0000000000000001 c4020074c40461747472"  # Lease mark and type.
    "c40161c45101000001a400000001 000000000000000000000000000000"  # Attributes.
    # An entry, and the changes back to the base.
    "c416006400000001 c4ed00000000000000fff3 c0c40161c44101000001a400000001"
    "000000000000000000000000000000000000000000000000"
    "00020102 00000000000000010000000001 "  # A history of two updates, the first of which created the object.
    "000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000"
    "0101 00000000000000020000000001"
)
"""Preset deflate dictionary of bytes that most rows contain.  It saves a sixth of the size.

It is part of the storage format: stored rows cannot be read with a different dictionary.
"""


class IdleObjectContents(NamedTuple):
    """The uncompressed contents of an idle object's row."""

    history: bytes
    state: dict[bytes, bytes]
    back: dict[bytes, bytes | None]
    """The changes from the newest version's state back to the established one's.  Empty if that is the initial one."""
    answers: list[bytes]
    """The answers of the updates that created the newest and the established version, in this order."""


def pack_resting(resting: IdleObjectContents) -> bytes | None:
    """Compress an object into one row, or return None if it is too large."""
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


def unpack_resting(row: bytes) -> IdleObjectContents:
    """Decompress the row of an idle object.  Raises MalformedMessage."""
    try:
        plain = zlib.decompressobj(_RAW, _DICTIONARY).decompress(row, PLAIN_BYTES_MAX)
        history, state, back, (head_at, head_length, base_at, base_length) = msgpack.unpackb(plain)
        values = [*state.values(), *back.values()]
        for part in (history, *state, *state.values(), *back, *[value for value in back.values() if value is not None]):
            if not isinstance(part, bytes):
                raise TypeError("no bytes")
        head_answer = values[head_at][-head_length:] if head_length else b""
        return IdleObjectContents(
            history, state, back, [head_answer, values[base_at][-base_length:] if base_length else b""]
        )
    except (zlib.error, ValueError, TypeError, IndexError, AttributeError, msgpack.UnpackException) as error:
        raise MalformedMessage("damaged compressed row of an idle object") from error


def _place_of(answer: bytes, values: list[bytes | None]) -> list[int]:
    """Return the index of a value that ends with ``answer`` and the answer's length, or [0, 0] if there is none."""
    for at, value in enumerate(values):
        if answer and value is not None and value.endswith(answer):
            return [at, len(answer)]
    return [0, 0]
