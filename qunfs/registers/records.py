"""The format of a register's record, which is the same on the wire and on disk.

    record     timestamp | signature (self-verifying data only) | value          empty: never written
    timestamp  time (8) | writer (4) | digest of the value (32)

Comparing records as bytes orders them by timestamp.  Because a timestamp includes the digest, it identifies one value,
even if two processes write under the same client name.  A record without its value is called its *head*.
"""

import struct
from functools import lru_cache
from hashlib import blake2b
from typing import Final, Protocol

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.registers.limits import LISTED_BOUND_S, NAME_BYTES_MAX
from qunfs.registers.variants import Variant, possible_variants

_TIME_AND_WRITER: Final = struct.Struct(">QI")
_DIGEST_AT: Final = 12
_DIGEST_BYTES: Final = 32
TIMESTAMP_BYTES: Final = _DIGEST_AT + _DIGEST_BYTES
SIGNATURE_BYTES: Final = 64
VARIANT_BYTES: Final = 4
"""Length of the prefix of a register's key that identifies its protocol variant.  The register's name follows it."""
NEVER_WRITTEN: Final = b""


class Verifier(Protocol):
    """A checker of signatures, with the public keys of the clients that may write."""

    def verifies(self, writer: int, message: bytes, signature: bytes) -> bool:
        """Return whether ``signature`` is the signature of client ``writer`` on the message."""


class Signer(Verifier, Protocol):
    """A Verifier that can also sign, with one client's private key."""

    def sign(self, message: bytes) -> bytes:
        """Return this client's signature on the message."""


class WriterRights(Protocol):
    """The rules for the names that each client may write."""

    def has_existed(self, client: int) -> bool:
        """Return whether some client has, or has had, this number."""

    def allows(self, client: int, key: bytes) -> bool:
        """Return whether a client may write the register with this key."""


def key_of(variant: Variant, name: bytes) -> bytes:
    """Return the key under which servers store a register.

    Each variant has its own key space, because the quorums of different variants need not intersect.
    """
    if not 0 < len(name) <= NAME_BYTES_MAX:
        raise LocalError(f"a register's name has 1 to {NAME_BYTES_MAX} bytes, and this one has {len(name)}")
    return bytes((variant.self_verifying, variant.network, variant.f, variant.theta)) + name


def variant_of(key: bytes) -> Variant | None:
    """Return the variant of the register with this key, or None if a malevolent client or server has made it up."""
    # Bytes 2 and 3 of a key are f and theta (see ``key_of``).
    return _variants_with(key[2], key[3]).get(key[:VARIANT_BYTES])


@lru_cache
def _variants_with(f: int, theta: int) -> dict[bytes, Variant]:
    return {key_of(one, b"x")[:VARIANT_BYTES]: one for one in possible_variants(f, theta, LISTED_BOUND_S)}


def is_self_verifying(key: bytes) -> bool:
    """Return whether the records of the register with this key are signed."""
    return key[0] != 0


def head_bytes(key: bytes) -> int:
    """Return the offset at which the value starts in this register's records."""
    return TIMESTAMP_BYTES + SIGNATURE_BYTES if is_self_verifying(key) else TIMESTAMP_BYTES


def new_record(key: bytes, time: int, writer: int, value: bytes, signer: Signer) -> bytes:
    """Build the stored form of a write: timestamp, signature (if the register's protocol signs values) and value."""
    timestamp = _TIME_AND_WRITER.pack(time, writer) + _digest(value)
    signature = signer.sign(_signed_part(key, timestamp)) if is_self_verifying(key) else b""
    return timestamp + signature + value


def time_of(record: bytes) -> int:
    """Return the logical time in a record, which may lack its value, or 0 if the record is empty."""
    time: int = _TIME_AND_WRITER.unpack_from(record)[0] if record else 0
    return time


def writer_of(record: bytes) -> int:
    """Return the number of the client that a record, which may lack its value, names as its writer."""
    writer: int = _TIME_AND_WRITER.unpack_from(record)[1]
    return writer


def latest_time(wall_ns: int) -> int:
    """Return the highest logical time that a server accepts at this wall-clock time, which limits forged timestamps.

    The bound advances with the clock, so a later timestamp always becomes available for the next write.
    """
    return wall_ns // 1000 + DEFAULT_LIMITS.time_ahead_max


def has_its_value(key: bytes, record: bytes) -> bool:
    """Return whether a record's value matches the digest in its timestamp."""
    return _digest(record[head_bytes(key) :]) == record[_DIGEST_AT:TIMESTAMP_BYTES]


def is_signed(key: bytes, record: bytes, verifier: Verifier) -> bool:
    """Return whether a record has its writer's valid signature on its timestamp and this register's key."""
    signature = record[TIMESTAMP_BYTES : TIMESTAMP_BYTES + SIGNATURE_BYTES]
    return verifier.verifies(writer_of(record), _signed_part(key, record[:TIMESTAMP_BYTES]), signature)


def _signed_part(key: bytes, timestamp: bytes) -> bytes:
    return timestamp + key


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=_DIGEST_BYTES).digest()
