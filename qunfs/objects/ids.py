"""Object ids: what NFS calls a file handle and FUSE an inode number.

An id is below 2^63 and says by itself whether it names a directory, so that nobody must ask.  ``id mod n`` picks the
preferred quorum: a file's attribute object takes its directory's, and so do the first few directories in a directory,
which files are likely to be moved between; the directories in the root, and the rest, spread over all.
"""

import struct
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from qunfs.protocol.model.private_ids import HASH_BITS, PRIVATE_RANGES, hash_of, nonce_of

ROOT: Final = 1
"""The root directory."""

TOPOLOGY: Final = 2
"""The object that every move of a directory to another parent goes through."""

RESERVED_MAX: Final = 1023
"""Ids up to here are never made at random."""

FIRST_COUNTER: Final = 1 << 32
COUNTERS_MAX: Final = 1 << 20
"""The counters of benchmarks.  Ids that follow each other spread over all preferred quorums."""

_DIRECTORY_BIT: Final = 1 << 62
_FILE_BIT: Final = 1 << 61
RANDOM_BITS: Final = 61
_ID: Final = struct.Struct(">Q")

COUNTER_TYPE: Final = "counter"
DIRECTORY_TYPE: Final = "dir"
ATTRIBUTES_TYPE: Final = "attr"
TOPOLOGY_TYPE: Final = "topo"


def is_directory(obj: int) -> bool:
    """Whether an id names a directory object."""
    return obj == ROOT or bool(obj & _DIRECTORY_BIT)


def is_file(obj: int) -> bool:
    """Whether an id can name an attribute object (a file of any type but directory)."""
    return RESERVED_MAX < obj < _DIRECTORY_BIT


def is_valid(obj: int) -> bool:
    """Whether an id can name an object of the namespace."""
    return obj == ROOT or RESERVED_MAX < obj < _DIRECTORY_BIT << 1


def part_of_files(obj: float) -> float:
    """The fraction of all files with an id up to this one.  Ids are random; those of directories come last.

    Private ids come before the others, and each kind counts as if it were alone.
    """
    low = _FILE_BIT if obj >= _FILE_BIT else 1 << HASH_BITS
    return min(1.0, max(0.0, (obj - low) / low))


def type_of(obj: int) -> str:
    """The object type that an id of the namespace implies."""
    if obj == TOPOLOGY:
        return TOPOLOGY_TYPE
    return DIRECTORY_TYPE if is_directory(obj) else ATTRIBUTES_TYPE


def disguised(where: int, cookie: int, directory: bool) -> int:
    """A stand-in id for a directory entry.  It differs between entries, names no object and hides the real id."""
    digest = blake2b(_ID.pack(cookie), digest_size=8, key=_ID.pack(where), person=b"disguised").digest()
    low = _DIRECTORY_BIT if directory else _FILE_BIT
    word: int = _ID.unpack(digest)[0]
    return low + (word & (1 << RANDOM_BITS) - 1)


def new_id(residue: int, n: int, directory: bool, randbits: Callable[[int], int]) -> int:
    """A random id with ``id % n == residue``, which any client may use."""
    low = _DIRECTORY_BIT if directory else _FILE_BIT
    obj = low + randbits(RANDOM_BITS)
    obj += (residue - obj) % n
    return obj if obj < low + (1 << RANDOM_BITS) else obj - n


def new_private_id(client: int, residue: int, n: int, directory: bool, number: int) -> tuple[int, bytes]:
    """Return an id that only this client can make, and its nonce, from a random number of 63 bits."""
    low = PRIVATE_RANGES[directory] << HASH_BITS
    while (obj := low + hash_of(nonce := nonce_of(client, number))) % n != residue:
        number += 1
    return obj, nonce
