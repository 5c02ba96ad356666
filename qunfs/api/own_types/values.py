"""Serialization of the values that user-defined methods take, return and store.

Types that a round trip would change, such as tuples, are rejected.  But bytearray and memoryview come back as bytes.
"""

from typing import Any, Final

import msgpack

BYTES_MAX: Final = 60 * 1024
"""Maximum size of a serialized value.  With its framing it must fit into Limits.argument_bytes_max."""
NAME_BYTES_MAX: Final = 255

_ALLOWED: Final = "None, bool, int of 64 bits, float, str, bytes, and lists and dicts of these"


def packed(value: object, what: str) -> bytes:
    """Serialize a value.  Raise TypeError for an unsupported type, and ValueError if the value is too large.

    ``what`` describes the value in the error message.
    """
    try:
        data: bytes = msgpack.Packer(strict_types=True, buf_size=256).pack(value)
    except (TypeError, ValueError, OverflowError) as error:
        raise TypeError(f"{what} cannot be packed ({error}): use {_ALLOWED}") from None
    if len(data) > BYTES_MAX:
        raise ValueError(f"{what} takes {len(data):,} bytes, and the limit is {BYTES_MAX:,}: split it")
    return data


def unpacked(data: bytes) -> Any:
    """Deserialize a value that :func:`packed` has serialized."""
    return msgpack.unpackb(data, strict_map_key=False)


def encoded(name: object, what: str) -> bytes:
    """Encode an object's name or a state key as UTF-8.  Raise TypeError if it is no str, and ValueError if too long."""
    if not isinstance(name, str):
        raise TypeError(f"{what} is a str, not {type(name).__name__}")
    data = name.encode()
    if len(data) > NAME_BYTES_MAX:
        raise ValueError(f"{what} has {len(data):,} bytes, and the limit is {NAME_BYTES_MAX}")
    return data
