"""Leases, and the marks that delegate objects to them (docs/internals/delegations.md).

A mount has one *lease object*, which says whether its present lease is open.  A lease is 16 bytes: the id of that
object and a serial number.  An object is delegated by keeping a lease in its state, its *mark*.  To change a marked
object, an update must show a *pass*: a lease up to which its client has nothing to wait for.

A lease with an even serial number writes back.  Readers can ask its holder to flush, and to write through for a while.
"""

import struct
from enum import IntEnum
from typing import Final, NamedTuple

import msgpack

from qunfs.protocol.model.packing import pack

LEASE_S: Final = 2.0
"""How long a holder relies on a lease, counted from when it last sent a query that found it open."""

THROUGH_S: Final = 0.1
"""A reader relies on a holder to write through for so long, counted from when it sent a query that found it so."""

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
STEP: Final = "lease.step"
HEARTBEAT: Final = "lease.heartbeat"
OVERTAKE: Final = "lease.overtake"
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


class Stage(IntEnum):
    """An open lease that writes back goes round these stages, one with each STEP."""

    QUEUING = 0
    """The holder may acknowledge updates before it sends them.  Any reader may take the next step."""
    ASKED = 1
    """The holder takes the next step when it has stopped that and has sent its queue."""
    THROUGH = 2
    """The holder queues nothing until readers can no longer rely on this stage."""


_STAGES: Final = tuple(Stage)


class LeaseRow(NamedTuple):
    """This is all the state of a lease object, and what each of its methods answers."""

    serial: int
    state: int
    steps: int
    heartbeats: int = 0
    is_overtaken: bool = False
    """True once a client has gone ahead without the holder's queue.  It only informs the holder."""

    @property
    def stage(self) -> Stage:
        return _STAGES[self.steps % len(_STAGES)]

    @property
    def flushed_at(self) -> int:
        """Return the count of steps from which on the replicas have all that is queued now."""
        return self.steps + int(Stage.THROUGH) - int(self.stage)

    def is_over(self, lease: bytes) -> bool:
        """Return whether a lease of this object was given back, has a successor, or was never opened."""
        return self.serial != serial_of(lease) or self.state == LeaseState.RETURNED

    def pack(self) -> bytes:
        if self.heartbeats or self.is_overtaken:
            return pack((self.serial, self.state, self.steps, self.heartbeats, self.is_overtaken))
        return pack((self.serial, self.state, self.steps) if self.steps else (self.serial, self.state))


def unpack_lease_row(row: bytes) -> LeaseRow:
    """Parse a lease object's row.  Fields that later protocols added are omitted while they are 0."""
    fields = msgpack.unpackb(row)
    if len(fields) > 3:
        return LeaseRow(fields[0], fields[1], fields[2], fields[3], fields[4])
    return LeaseRow(fields[0], fields[1], fields[2] if len(fields) > 2 else 0)


def next_serial(serial: int, is_to_write_back: bool) -> int:
    """The serial numbers come in pairs, of which one is used.  So two mounts cannot both open the next lease."""
    return serial + serial % 2 + 1 + int(is_to_write_back)


def writes_back(lease: bytes) -> bool:
    """Return whether the holder of a lease, or of a mark, may be ahead of the replicas."""
    return lease[LEASE_BYTES - 1] % 2 == 0


def leases_in(named: bytes) -> list[bytes]:
    """Return the leases that stand one after the other."""
    return [named[at : at + LEASE_BYTES] for at in range(0, len(named), LEASE_BYTES)]


def with_leases(leases: bytes, code: int, answer: bytes) -> bytes:
    """Return the answer of a query that is DELEGATED.  It holds the code and the answer of the method."""
    return bytes((code, len(leases) // LEASE_BYTES)) + leases + answer


def split_leases(delegated: bytes) -> tuple[bytes, int, bytes]:
    """Undo :func:`with_leases`.  Raises IndexError for what is too short."""
    end = 2 + delegated[1] * LEASE_BYTES
    return delegated[2:end], delegated[0], delegated[end:]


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


def is_bell(obj: int) -> bool:
    """Return whether an id is that of a client's bell, the object through which its locks are recalled."""
    return is_lease_object(obj) and obj.to_bytes(_ID_END, "big").endswith(BELL_TAG)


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
