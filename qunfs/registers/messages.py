"""Serialization and validation of register messages.

    request  type (1) | number (8) | length of the key (2) | length of the record (4) | key | record (STORE only)
    reply    REPLY (1) | number (8) | status (1) | record (to READ), or record without its value (to TIMESTAMP)

These messages share connections with Query/Update messages, whose type codes are lower.
"""

import struct
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.registers.limits import NAME_BYTES_MAX, QUOTA_BYTES, VALUE_BYTES_MAX
from qunfs.registers.records import SIGNATURE_BYTES, TIMESTAMP_BYTES, VARIANT_BYTES, has_its_value, head_bytes

READ: Final = 64
TIMESTAMP: Final = 65
"""The first request of a write.  It announces the record's length, and the reply tells whether a STORE would fail."""
STORE: Final = 66
REPLY: Final = 67

OK: Final = 0
TOO_EARLY: Final = 1
"""Status for a write whose timestamp is too far ahead of the server's clock.  The client resends it later."""
READ_ONLY: Final = 2
OVER_QUOTA: Final = 3
DISK_FULL: Final = 4
OUT_OF_ORDER: Final = 5
"""Status of a server that cannot access its register storage.  The reply has no information about the register."""
CANNOT_MOVE: Final = 6
"""Status for a write that is refused during a cluster resize, which does not copy registers."""

REFUSALS: Final = {
    READ_ONLY: 'this client may only read: give it rights = "rw" in cluster.toml, and no volume',
    OVER_QUOTA: f"this client has written its {QUOTA_BYTES >> 20} MiB: overwrite registers with shorter values",
    DISK_FULL: "the disk is full: free space there",
    OUT_OF_ORDER: "the registers cannot be read or stored: the server's log says why",
    CANNOT_MOVE: "a resize is under way, and registers do not move: write it again afterwards",
}

_REQUEST: Final = struct.Struct(">BQHI")
_REQUEST_BYTES: Final[int] = _REQUEST.size
_REPLY: Final = struct.Struct(">BQB")
_REPLY_BYTES: Final[int] = _REPLY.size
_RECORD_BYTES_MAX: Final = TIMESTAMP_BYTES + SIGNATURE_BYTES + VALUE_BYTES_MAX


def is_about_registers(payload: bytes) -> bool:
    """Return whether a payload is a register message, and not a Query/Update message."""
    return len(payload) > 0 and READ <= payload[0] <= REPLY


def pack_question(kind: int, number: int, key: bytes, record_bytes: int = 0) -> bytes:
    """Serialize a READ or TIMESTAMP request."""
    return _REQUEST.pack(kind, number, len(key), record_bytes) + key


def pack_store(number: int, key: bytes, record: bytes) -> bytes:
    """Serialize a STORE request."""
    return pack_question(STORE, number, key, len(record)) + record


def pack_reply(number: int, status: int, record: bytes = b"") -> bytes:
    """Serialize the reply to any request."""
    return _REPLY.pack(REPLY, number, status) + record


def parse_request_untrusted(payload: bytes) -> tuple[int, int, bytes, int, bytes]:
    """Parse a request into (type, number, key, record length, record).  Raises MalformedMessage."""
    if len(payload) < _REQUEST_BYTES or not READ <= payload[0] <= STORE:
        raise MalformedMessage("not a request about a register")
    fields: tuple[int, int, int, int] = _REQUEST.unpack_from(payload)
    kind, number, key_bytes, record_bytes = fields
    end = _REQUEST_BYTES + key_bytes
    if len(payload) != end + (record_bytes if kind == STORE else 0):
        raise MalformedMessage("request length does not match its header")
    if not 0 < key_bytes - VARIANT_BYTES <= NAME_BYTES_MAX:
        raise MalformedMessage("not a register's name")
    key, record = payload[_REQUEST_BYTES:end], payload[end:]
    if kind != READ and not 0 <= record_bytes - head_bytes(key) <= VALUE_BYTES_MAX:
        raise MalformedMessage("a record that is too short or too long")
    if kind == STORE and not has_its_value(key, record):
        raise MalformedMessage("value does not match the digest in its timestamp")
    return kind, number, key, record_bytes, record


def parse_reply_untrusted(payload: bytes) -> tuple[int, int, bytes]:
    """Parse a reply into (number, status, record).  Raises MalformedMessage."""
    if len(payload) < _REPLY_BYTES or payload[0] != REPLY:
        raise MalformedMessage("not a reply about a register")
    fields: tuple[int, int, int] = _REPLY.unpack_from(payload)
    _, number, status = fields
    record = payload[_REPLY_BYTES:]
    if status > CANNOT_MOVE:
        raise MalformedMessage("an unknown status")
    if record and not TIMESTAMP_BYTES <= len(record) <= _RECORD_BYTES_MAX:
        raise MalformedMessage("a record that is too short or too long")
    return number, status, record
