"""What a register holds, as the same bytes on the wire and on the disk.

    record     timestamp | signature (self-verifying data only) | value          empty: never written
    timestamp  time (8) | writer (4) | digest of the value (32)

Records compare as bytes in the order of their timestamps.  With the digest in it, a timestamp stands for one value,
even when two processes write under one client's name.  A record without its value is its *head*.
"""

import struct
from hashlib import blake2b
from typing import Final, Protocol

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.registers.limits import NAME_BYTES_MAX
from qunfs.registers.variants import Variant

_TIME_AND_WRITER: Final = struct.Struct(">QI")
_DIGEST_AT: Final = 12
_DIGEST_BYTES: Final = 32
TIMESTAMP_BYTES: Final = _DIGEST_AT + _DIGEST_BYTES
SIGNATURE_BYTES: Final = 64
VARIANT_BYTES: Final = 4
"""What a key has in front of the register's name."""
NEVER_WRITTEN: Final = b""


class Verifier(Protocol):
    """The public keys of the clients that may write."""

    def verifies(self, writer: int, message: bytes, signature: bytes) -> bool:
        """Whether that client has signed the message."""


class Signer(Verifier, Protocol):
    """The same, and one client's private key."""

    def sign(self, message: bytes) -> bytes:
        """This client's signature."""


def key_of(variant: Variant, name: bytes) -> bytes:
    """What servers call a register.  Each variant has its own, since its quorums need not meet another's."""
    if not 0 < len(name) <= NAME_BYTES_MAX:
        raise LocalError(f"a register's name has 1 to {NAME_BYTES_MAX} bytes, and this one has {len(name)}")
    return bytes((variant.self_verifying, variant.network, variant.f, variant.theta)) + name


def is_self_verifying(key: bytes) -> bool:
    """Whether a register's records are signed."""
    return key[0] != 0


def head_bytes(key: bytes) -> int:
    """Where the value begins in a register's records."""
    return TIMESTAMP_BYTES + SIGNATURE_BYTES if is_self_verifying(key) else TIMESTAMP_BYTES


def new_record(key: bytes, time: int, writer: int, value: bytes, signer: Signer) -> bytes:
    """The record of one write."""
    timestamp = _TIME_AND_WRITER.pack(time, writer) + _digest(value)
    signature = signer.sign(_signed_part(key, timestamp)) if is_self_verifying(key) else b""
    return timestamp + signature + value


def time_of(record: bytes) -> int:
    """The logical time of a record or a head."""
    time: int = _TIME_AND_WRITER.unpack_from(record)[0] if record else 0
    return time


def writer_of(record: bytes) -> int:
    """The client that a record or a head names as its writer."""
    writer: int = _TIME_AND_WRITER.unpack_from(record)[1]
    return writer


def latest_time(wall_ns: int) -> int:
    """The bound on forged timestamps.  It moves on with the clock, so there is always a later time to write at."""
    return wall_ns // 1000 + DEFAULT_LIMITS.time_ahead_max


def has_its_value(key: bytes, record: bytes) -> bool:
    """Whether the value is the one that the timestamp stands for."""
    return _digest(record[head_bytes(key) :]) == record[_DIGEST_AT:TIMESTAMP_BYTES]


def is_signed(key: bytes, record: bytes, verifier: Verifier) -> bool:
    """Whether the writer has signed this timestamp for this register."""
    signature = record[TIMESTAMP_BYTES : TIMESTAMP_BYTES + SIGNATURE_BYTES]
    return verifier.verifies(writer_of(record), _signed_part(key, record[:TIMESTAMP_BYTES]), signature)


def _signed_part(key: bytes, timestamp: bytes) -> bytes:
    return timestamp + key


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=_DIGEST_BYTES).digest()
