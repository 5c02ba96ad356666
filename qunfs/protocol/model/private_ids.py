"""Private ids: object ids under which only one client can create an object.

A history reveals a new object's id before a quorum has accepted it, so another client could take the id first.  A
private id prevents that.  Its low bits are the hash of a *nonce*, which starts with a client's number.  Replicas accept
the nonce only from that client, and an update that would give a type to an unused private id has no effect without it.

The superuser's ``load`` and ``fsck`` need no nonce, since they restore ids.  Lease objects and the session objects of
chains have predictable ids outside the private ranges.  They can take no other type, so anyone may use them first.
"""

from hashlib import blake2b
from struct import Struct
from typing import Final

NONCE_BYTES: Final = 12
HASH_BITS: Final = 60
PRIVATE_RANGES: Final = (1, 7)
"""The values of an id's top four bits, above the hash, that make it a private id."""
_CLIENT_BYTES: Final = 4
_HASHES: Final = 1 << HASH_BITS
_EMPTY_HASH: Final = blake2b(digest_size=8)
"""An empty hash state, which is faster to copy than to make.  A client tries n nonces for each id, on average."""
_copy: Final = blake2b.copy
_update: Final = blake2b.update
_digest: Final = blake2b.digest
_unpack_hash: Final = Struct(">Q").unpack


def nonce_of(client: int, number: int) -> bytes:
    """Build a nonce from a client's number and a 64-bit number."""
    return client.to_bytes(_CLIENT_BYTES, "big") + number.to_bytes(NONCE_BYTES - _CLIENT_BYTES, "big")


def owner_of(nonce: bytes) -> int:
    """Return the only client that may use this nonce."""
    return int.from_bytes(nonce[:_CLIENT_BYTES], "big")


def hash_of(nonce: bytes) -> int:
    """Return the 60-bit hash of a nonce, which forms the low bits of its private ids."""
    state = _copy(_EMPTY_HASH)
    _update(state, nonce)
    hashed: int = _unpack_hash(_digest(state))[0]
    return hashed & _HASHES - 1


def may_begin(obj: int, nonce: bytes) -> bool:
    """Return whether an update with this nonce (possibly empty) may create an object under the unused id ``obj``."""
    return obj >> HASH_BITS not in PRIVATE_RANGES or (nonce != b"" and obj % _HASHES == hash_of(nonce))
