"""Ids that only one client can begin to use (docs/internals/protocol.md, "Private ids").

Such an id ends with the hash of a *nonce*, which begins with the number of that client.
"""

from hashlib import blake2b
from typing import Final

NONCE_BYTES: Final = 12
HASH_BITS: Final = 60
PRIVATE_RANGES: Final = (1, 7)
"""The bits above the hash."""
_CLIENT_BYTES: Final = 4
_HASHES: Final = 1 << HASH_BITS


def nonce_of(client: int, number: int) -> bytes:
    """One of a client's nonces, by a number of 64 bits."""
    return client.to_bytes(_CLIENT_BYTES, "big") + number.to_bytes(NONCE_BYTES - _CLIENT_BYTES, "big")


def owner_of(nonce: bytes) -> int:
    """The only client that may show a nonce."""
    return int.from_bytes(nonce[:_CLIENT_BYTES], "big")


def hash_of(nonce: bytes) -> int:
    """What the ids of a nonce end with."""
    return int.from_bytes(blake2b(nonce, digest_size=8).digest(), "big") % _HASHES


def may_begin(obj: int, nonce: bytes) -> bool:
    """Whether an update with this nonce, or with none, may make something of an unused id."""
    return obj >> HASH_BITS not in PRIVATE_RANGES or (nonce != b"" and obj % _HASHES == hash_of(nonce))
