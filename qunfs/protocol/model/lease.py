"""Leases, and the marks that delegate objects to them (docs/internals/file-layer.md).

A mount has one *lease object*, which says whether its present lease is open.  A lease is 16 bytes: the id of that
object and a serial number.  An object is delegated by keeping a lease in its state, its *mark*.  To change a marked
object, an update must show a *pass*: a lease up to which its client has nothing to wait for.
"""

import struct
from enum import IntEnum
from typing import Final

from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)

LEASE_S: Final = 2.0
"""How long a holder relies on a lease, counted from when it last sent a query that found it open."""

LEASE_BYTES: Final = 16
PASSES_MAX: Final = 16
"""In one update: one for each of its objects, and as many that were useful lately."""

MARK_KEY: Final = b"\x00l"
DISTURBED: Final = b"!"
"""Follows the lease in the mark of an object that somebody other than the holder has changed."""
REPORT: Final = b"\xc1r"
"""Begins an answer that also tells the holder which rows changed.  It is invalid msgpack, so no method says it."""
CONFLICT: Final = b"\xc1c"
"""Begins the refusal of an update whose stake somebody else has changed.  What it would have answered follows."""

LEASE_TYPE: Final = "lease"
OPEN: Final = "lease.open"
CHECK: Final = "lease.check"
RECALL: Final = "lease.recall"
RETURN: Final = "lease.return"
TAKE: Final = "lease.take"

_LEASE: Final = struct.Struct(">BI3sQ")
"""The id's first byte, the client and a tag that tells its mounts apart; then the serial number."""
_FIRST_BYTE: Final = 0x80
"""No object of the namespace has such an id."""
BELL_TAG: Final = b"\xff\xff\xff"
"""The lease object with this tag is also its client's bell (:mod:`qunfs.objects.locks`)."""
_CHAINS_BIT: Final = 1 << 55
"""The highest bit of the client's number, which no client has."""
_HOLDER_END: Final = 5
_ID_END: Final = 8
_ANY: Final = b"\xff" * (LEASE_BYTES - _HOLDER_END)


class LeaseState(IntEnum):
    """What a lease object says of its latest lease."""

    RETURNED = 0
    OPEN = 1
    RECALLED = 2


def new_lease(client: int, tag: bytes, serial: int) -> bytes:
    """A lease of a client; only the first three bytes of the tag count."""
    return _LEASE.pack(_FIRST_BYTE, client, tag, serial)


def object_of(lease: bytes) -> int:
    """The id of its lease object."""
    return int.from_bytes(lease[:_ID_END], "big")


def home_of_chains(lease: bytes, beside: int, n: int) -> int:
    """The object that remembers a mount's chains for the preferred quorum of an object.  Nothing removes it."""
    first = object_of(lease) | _CHAINS_BIT
    return first + (beside - first) % n


def is_lease_object(obj: int) -> bool:
    """Whether an id is among those of lease objects, which bells, ledgers and the homes of chains are too."""
    return obj >> 8 * (_ID_END - 1) == _FIRST_BYTE


def serial_of(lease: bytes) -> int:
    """Its number among the leases of that object."""
    return int.from_bytes(lease[_ID_END:LEASE_BYTES], "big")


def holder_of(lease: bytes) -> int:
    """The client whose lease it is."""
    return int.from_bytes(lease[1:_HOLDER_END], "big")


def belongs_to(lease: bytes, client: int) -> bool:
    """Whether a client may use a lease."""
    return lease[0] == _FIRST_BYTE and holder_of(lease) == client


def pass_for_all(lease: bytes) -> bytes:
    """A pass for every lease of the same client."""
    return lease[:_HOLDER_END] + _ANY


def covers(passes: bytes, lease: bytes) -> bool:
    """Whether one of some passes is good for a lease: it names that lease, a later one of the same mount, or all."""
    for at in range(0, len(passes), LEASE_BYTES):
        shown = passes[at : at + LEASE_BYTES]
        if shown == lease or (shown[:_ID_END] == lease[:_ID_END] and shown > lease) or shown == pass_for_all(lease):
            return True
    return False
