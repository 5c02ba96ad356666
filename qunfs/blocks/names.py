"""What clients and servers agree on: a block's name is the hash of what is stored, so anybody can check a copy."""

from typing import Final

from blake3 import blake3

NAME_BYTES: Final = 32
BLOCK_BYTES: Final = 256 * 1024
"""Of a file in one block.  Larger blocks make small changes dear, and smaller ones large files."""
SEALED_BYTES_MAX: Final = BLOCK_BYTES + 32
HOLE: Final = bytes(NAME_BYTES)
"""In place of a name: nothing but zeros, and stored nowhere."""


def name_of(sealed: bytes | memoryview) -> bytes:
    """The name of a stored block."""
    return blake3(sealed).digest()
