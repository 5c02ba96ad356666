"""Object ids, which serve as NFS file handles and FUSE inode numbers.

An id is below 2^63, and shows whether its object is a directory, so no query is needed to find that out.

``id mod n`` selects the preferred quorum.  A file gets the quorum of its directory.  So do the first few subdirectories
of a directory, since files are likely to be moved between them.  Other directories, and all those directly in the root,
are spread over all quorums.
"""

import struct
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from qunfs.protocol.model.private_ids import HASH_BITS, PRIVATE_RANGES, hash_of, nonce_of

ROOT: Final = 1
"""The root directory."""

TOPOLOGY: Final = 2
"""Id of the topology object, a counter that serializes all moves of directories to a new parent."""

RESERVED_MAX: Final = 1023
"""Highest reserved id.  Randomly generated ids are always above it."""

FIRST_COUNTER: Final = 1 << 32
COUNTERS_MAX: Final = 1 << 20
"""The id range of the benchmarks' counters.  Consecutive ids are spread over all preferred quorums."""

_DIRECTORY_BIT: Final = 1 << 62
_FILE_BIT: Final = 1 << 61
RANDOM_BITS: Final = 61
"""Number of random bits in an id.  The bit above them is set for a file, and the next one for a directory."""
_ID: Final = struct.Struct(">Q")

COUNTER_TYPE: Final = "counter"
DIRECTORY_TYPE: Final = "dir"
ATTRIBUTES_TYPE: Final = "attr"
TOPOLOGY_TYPE: Final = "topo"


def is_directory(obj: int) -> bool:
    """Return whether an id belongs to a directory."""
    return obj == ROOT or bool(obj & _DIRECTORY_BIT)


def is_file(obj: int) -> bool:
    """Return whether an id is in the range for files, which covers every file type except directories."""
    return RESERVED_MAX < obj < _DIRECTORY_BIT


def is_valid(obj: int) -> bool:
    """Return whether an id is in the range for files or directories."""
    return obj == ROOT or RESERVED_MAX < obj < _DIRECTORY_BIT << 1


def part_of_files(obj: float) -> float:
    """Estimate the fraction of all files whose id is at most ``obj``, for progress reports.

    File ids are uniformly random, and directory ids come after them.  Private ids (those that only one client can
    create) come before the other file ids, and the estimate runs from 0 to 1 over each of the two ranges separately.
    """
    low = _FILE_BIT if obj >= _FILE_BIT else 1 << HASH_BITS
    return min(1.0, max(0.0, (obj - low) / low))


def type_of(obj: int) -> str:
    """Return the object type that the id of a file, a directory or the topology object implies."""
    if obj == TOPOLOGY:
        return TOPOLOGY_TYPE
    return DIRECTORY_TYPE if is_directory(obj) else ATTRIBUTES_TYPE


def disguised(where: int, cookie: int, directory: bool) -> int:
    """Return a fake id that hides a directory entry's real id.  It differs between entries and names no object.

    ``where`` is the id of the directory, and ``cookie`` is the entry's READDIR cookie.
    """
    digest = blake2b(_ID.pack(cookie), digest_size=8, key=_ID.pack(where), person=b"disguised").digest()
    low = _DIRECTORY_BIT if directory else _FILE_BIT
    word: int = _ID.unpack(digest)[0]
    return low + (word & (1 << RANDOM_BITS) - 1)


def new_id(residue: int, n: int, directory: bool, randbits: Callable[[int], int]) -> int:
    """Return a random id with ``id % n == residue``.  Any client may create an object with such an id."""
    low = _DIRECTORY_BIT if directory else _FILE_BIT
    obj = low + randbits(RANDOM_BITS)
    obj += (residue - obj) % n
    return obj if obj < low + (1 << RANDOM_BITS) else obj - n


def new_private_id(client: int, residue: int, n: int, directory: bool, number: int) -> tuple[int, bytes]:
    """Return an id that only this client can create, and the nonce that proves it.  ``number`` is 63 random bits.

    The id is a hash of the nonce (:mod:`qunfs.protocol.model.private_ids`).  Nonces are tried in turn until ``id % n
    == residue``.
    """
    low = PRIVATE_RANGES[directory] << HASH_BITS
    while True:
        nonce = nonce_of(client, number)
        obj = low + hash_of(nonce)
        if obj % n == residue:
            return obj, nonce
        number += 1
