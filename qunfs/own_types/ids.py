"""The ids of users' objects: a range of their own, above those of the namespace and of leases."""

from hashlib import blake2b
from typing import Final

OWN_TYPE: Final = "own"
"""What the protocol takes all of them for: it follows from the id, as the types of the namespace do."""
_BITS: Final = 61
FIRST_OWN: Final = 0b101 << _BITS


def is_own(obj: int) -> bool:
    """Whether an id is in that range."""
    return obj >> _BITS == FIRST_OWN >> _BITS


def full_name(type_name: str, name: str) -> bytes:
    """What tells an object from all others.  No type's name has a slash."""
    return f"{type_name}/{name}".encode()


def id_of(type_name: str, name: str) -> int:
    """The id of the object of a type with this name."""
    digest = blake2b(full_name(type_name, name), digest_size=8, person=b"own object").digest()
    return FIRST_OWN + int.from_bytes(digest) % (1 << _BITS)
