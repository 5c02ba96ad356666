"""A shared msgpack packer, and helpers for serializing by hand.

``msgpack.packb`` allocates a new packer, with a buffer of a megabyte, for every value.  ``pack`` reuses one packer,
accepts the same values and returns the same bytes.
"""

from collections.abc import Callable
from typing import Final

import msgpack

pack: Final[Callable[[object], bytes]] = msgpack.Packer().pack
_SHORT: Final = [bytes((0xC4, length)) for length in range(256)]
new_tuple: Final = tuple.__new__
"""A fast constructor for named tuples.  It bypasses their own constructor, which is interpreted Python."""


def bytes_head(length: int) -> bytes:
    """Return the msgpack header for a byte string of this length."""
    if length < 1 << 8:
        return _SHORT[length]
    if length < 1 << 16:
        return b"\xc5" + length.to_bytes(2, "big")
    return b"\xc6" + length.to_bytes(4, "big")
