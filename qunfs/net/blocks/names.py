"""Block sizes and names.  A block's name is the hash of its encrypted bytes, so anybody can verify a copy."""

from typing import Final

from blake3 import blake3

NAME_BYTES: Final = 32
BLOCK_BYTES: Final = 256 * 1024
"""Bytes of a file per block.  Larger blocks make small changes expensive, and smaller ones large files."""
SEALED_BYTES_MAX: Final = BLOCK_BYTES + 32
HOLE: Final = bytes(NAME_BYTES)
"""The placeholder name of a block of all zeros, which is never stored."""


def name_of(sealed: bytes | memoryview) -> bytes:
    """Return the name of an encrypted block, which is its BLAKE3 hash."""
    return blake3(sealed).digest()
