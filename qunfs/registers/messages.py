"""Serialization and validation of register messages.

    request  type (1) | number (8) | length of the key (2) | length of the record (4) | key | record (STORE only)
    reply    REPLY (1) | number (8) | status (1) | record (to READ), or record without its value (to TIMESTAMP)
    list     LIST (1) | the key after which the page begins, or nothing
    page     PAGE (1) | is last (1) | is whole (1) | length of that key (2) | that key | rows
    row      length of the key (2) | length of the record (4) | key | record

These messages share connections with Query/Update messages, whose type codes are lower.
"""

import struct
from typing import Final, NamedTuple

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.registers.limits import NAME_BYTES_MAX, PAGE_BYTES, QUOTA_BYTES, VALUE_BYTES_MAX
from qunfs.registers.records import SIGNATURE_BYTES, TIMESTAMP_BYTES, VARIANT_BYTES, has_its_value, head_bytes

READ: Final = 64
TIMESTAMP: Final = 65
"""The first request of a write.  It announces the record's length, and the reply tells whether a STORE would fail."""
STORE: Final = 66
REPLY: Final = 67
LIST: Final = 68
PAGE: Final = 69

OK: Final = 0
TOO_EARLY: Final = 1
"""Status for a write whose timestamp is too far ahead of the server's clock.  The client resends it later."""
READ_ONLY: Final = 2
OVER_QUOTA: Final = 3
DISK_FULL: Final = 4
OUT_OF_ORDER: Final = 5
"""Status of a server that cannot access its register storage.  The reply has no information about the register."""

REFUSALS: Final = {
    READ_ONLY: 'this client may only read: give it rights = "rw" in cluster.toml, and no volume',
    OVER_QUOTA: f"this client has written its {QUOTA_BYTES >> 20} MiB: overwrite registers with shorter values",
    DISK_FULL: "the disk is full: free space there",
    OUT_OF_ORDER: "the registers cannot be read or stored: the server's log says why",
}

_REQUEST: Final = struct.Struct(">BQHI")
_REQUEST_BYTES: Final[int] = _REQUEST.size
_REPLY: Final = struct.Struct(">BQB")
_REPLY_BYTES: Final[int] = _REPLY.size
_RECORD_BYTES_MAX: Final = TIMESTAMP_BYTES + SIGNATURE_BYTES + VALUE_BYTES_MAX
_PAGE: Final = struct.Struct(">B??H")
_ROW: Final = struct.Struct(">HI")
_KEY_BYTES_MAX: Final = VARIANT_BYTES + NAME_BYTES_MAX


class Page(NamedTuple):
    """A part of a server's listing: the (key, record) rows that follow the key ``after``."""

    after: bytes
    rows: list[tuple[bytes, bytes]]
    is_last: bool
    is_whole: bool
    """False if the server may have lost registers."""


def is_about_registers(payload: bytes) -> bool:
    """Return whether a payload is a register message, and not a Query/Update message."""
    return len(payload) > 0 and READ <= payload[0] <= PAGE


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
    key = payload[_REQUEST_BYTES:end]
    record = payload[end:]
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
    if status > OUT_OF_ORDER:
        raise MalformedMessage("an unknown status")
    if record and not TIMESTAMP_BYTES <= len(record) <= _RECORD_BYTES_MAX:
        raise MalformedMessage("a record that is too short or too long")
    return number, status, record


def pack_list(after: bytes) -> bytes:
    """Serialize a request for the page that follows a key."""
    return bytes((LIST,)) + after


def parse_list_untrusted(payload: bytes) -> bytes:
    """Return the key of a LIST request.  Raises MalformedMessage."""
    if len(payload) > 1 + _KEY_BYTES_MAX:
        raise MalformedMessage("not a register's name")
    return payload[1:]


def pack_page(page: Page) -> bytes:
    """Serialize the reply to a LIST request."""
    rows = [_ROW.pack(len(key), len(record)) + key + record for key, record in page.rows]
    return b"".join([_PAGE.pack(PAGE, page.is_last, page.is_whole, len(page.after)), page.after, *rows])


def parse_page_untrusted(payload: bytes) -> Page:
    """Parse a page.  Raises MalformedMessage.

    The keys must ascend.  Every page but the last must reach ``PAGE_BYTES``, and no row may follow once it has.
    """
    if len(payload) < _PAGE.size:
        raise MalformedMessage("not a page of registers")
    fields: tuple[int, bool, bool, int] = _PAGE.unpack_from(payload)
    _, is_last, is_whole, after_bytes = fields
    at = _PAGE.size + after_bytes
    after = previous = payload[_PAGE.size : at]
    rows: list[tuple[bytes, bytes]] = []
    size = 0
    while at + _ROW.size <= len(payload) and size < PAGE_BYTES:
        lengths: tuple[int, int] = _ROW.unpack_from(payload, at)
        record_at = at + _ROW.size + lengths[0]
        key = payload[at + _ROW.size : record_at]
        at = record_at + lengths[1]
        if not VARIANT_BYTES < len(key) <= _KEY_BYTES_MAX or key <= previous:
            raise MalformedMessage("a page with a wrong or misplaced name")
        if not 0 <= lengths[1] - head_bytes(key) <= VALUE_BYTES_MAX:
            raise MalformedMessage("a record that is too short or too long")
        rows.append((key, payload[record_at:at]))
        previous = key
        size += len(key) + lengths[1]
    if at != len(payload) or (size < PAGE_BYTES and not is_last):
        raise MalformedMessage("a page that is too short or too long")
    return Page(after, rows, is_last, is_whole)
