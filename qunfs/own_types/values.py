"""What methods take, return and store: values that come back from their bytes exactly as they were."""

from typing import Any, Final

import msgpack

BYTES_MAX: Final = 60 * 1024
"""With its framing, such a value fits an operation's argument (Limits.argument_bytes_max)."""
NAME_BYTES_MAX: Final = 255

_ALLOWED: Final = "None, bool, int of 64 bits, float, str, bytes, and lists and dicts of these"


def packed(value: object, what: str) -> bytes:
    """Raises TypeError or ValueError, which call the value ``what``."""
    try:
        data: bytes = msgpack.Packer(strict_types=True, buf_size=256).pack(value)
    except (TypeError, ValueError, OverflowError) as error:
        raise TypeError(f"{what} cannot be packed ({error}): use {_ALLOWED}") from None
    if len(data) > BYTES_MAX:
        raise ValueError(f"{what} takes {len(data):,} bytes, and the limit is {BYTES_MAX:,}: split it")
    return data


def unpacked(data: bytes) -> Any:
    """The value that was packed."""
    return msgpack.unpackb(data, strict_map_key=False)


def encoded(name: object, what: str) -> bytes:
    """The name of an object, or a key of its state.  Raises TypeError or ValueError."""
    if not isinstance(name, str):
        raise TypeError(f"{what} is a str, not {type(name).__name__}")
    data = name.encode()
    if len(data) > NAME_BYTES_MAX:
        raise ValueError(f"{what} has {len(data):,} bytes, and the limit is {NAME_BYTES_MAX}")
    return data
