"""The ids of user-defined objects.  They have their own range, above the ids of the file system and of leases."""

from hashlib import blake2b
from typing import Final

OWN_TYPE: Final = "own"
"""The protocol-level type of all user-defined objects.  As for files and directories, the id implies it."""
_BITS: Final = 61
FIRST_OWN: Final = 0b101 << _BITS
"""The lowest id of a user-defined object.  All their ids have the same top three bits."""


def is_own(obj: int) -> bool:
    """Return whether an id is in the range of user-defined objects."""
    return obj >> _BITS == FIRST_OWN >> _BITS


def full_name(type_name: str, name: str) -> bytes:
    """Return an object's unique name, ``TYPE/NAME``.  It is unambiguous because type names contain no slash."""
    return f"{type_name}/{name}".encode()


def id_of(type_name: str, name: str) -> int:
    """Return the id of a user-defined object, which is a hash of its type's name and its own name."""
    digest = blake2b(full_name(type_name, name), digest_size=8, person=b"own object").digest()
    return FIRST_OWN + int.from_bytes(digest) % (1 << _BITS)
