"""The register server, the same for all variants.  For each register it keeps the record with the greatest timestamp.

The caller must commit the table before it sends any reply.
"""

from collections.abc import Container
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.registers.limits import QUOTA_BYTES
from qunfs.registers.messages import (
    DISK_FULL,
    OK,
    OVER_QUOTA,
    READ,
    READ_ONLY,
    TIMESTAMP,
    TOO_EARLY,
    pack_reply,
    parse_request_untrusted,
)
from qunfs.registers.records import (
    Verifier,
    has_its_value,
    head_bytes,
    is_self_verifying,
    is_signed,
    latest_time,
    time_of,
    writer_of,
)
from qunfs.registers.table import Table, cost


class RegisterServer:
    """The request handler for one server's registers.  ``writers`` has the clients that may write."""

    def __init__(self, table: Table, writers: Container[int], verifier: Verifier, quota: int = QUOTA_BYTES) -> None:
        self.table: Final = table
        self.is_full = False
        """True while the disk is too full for registers to grow.  The driver sets it."""
        self._writers = writers
        self._verifier = verifier
        self._quota = quota

    def step(self, client: int, payload: bytes, wall_ns: int) -> bytes:
        """Handle a request and return the reply.  Raises MalformedMessage or StorageError."""
        kind, number, key, record_bytes, record = parse_request_untrusted(payload)
        held = self.table.record(key)
        if kind == READ:
            return pack_reply(number, OK, held)
        status = self._admission(client, key, held, record_bytes)
        if kind == TIMESTAMP:
            return pack_reply(number, status, held[: head_bytes(key)])
        if not _is_own(client, record):
            raise MalformedMessage("a write in the name of another client")
        if not self._supersedes(key, record, held):
            return pack_reply(number, OK)
        if time_of(record) > latest_time(wall_ns):
            return pack_reply(number, TOO_EARLY)
        if status == OK:
            self.table.put(key, record)
        return pack_reply(number, status)

    def adopt(self, key: bytes, record: bytes) -> int:
        """Store a record that comes from other servers, if it is newer, and return the status.

        The record counts against its writer's quota.  For a signed record the quota is doubled.  More than f liars can
        forge unsigned records in any writer's name, and such forgeries must not crowd out the signed records.
        """
        if record <= self.intact_record(key):
            return OK
        held = self.table.record(key)
        quota = 2 * self._quota if is_self_verifying(key) else self._quota
        status = self._check_space(writer_of(record), key, held, len(record), quota)
        if status == OK:
            self.table.put(key, record)
        return status

    def intact_record(self, key: bytes) -> bytes:
        """Return a register's record, or nothing if the disk has changed its value."""
        held = self.table.record(key)
        return held if has_its_value(key, held) else b""

    def _supersedes(self, key: bytes, record: bytes, held: bytes) -> bool:
        """Return whether ``record`` should replace the stored record ``held``.

        A newer record always does.  An older one does if the stored record's signature is invalid: writers ignore the
        timestamp of such a record, so it must not block their writes.  Verifying only in this case spares normal writes
        the cost.
        """
        if record >= held:
            return record != held
        return is_self_verifying(key) and not is_signed(key, held, self._verifier)

    def _admission(self, client: int, key: bytes, held: bytes, record_bytes: int) -> int:
        """Return OK if the client may store a record of this length, and otherwise the status of the refusal."""
        if client not in self._writers:
            return READ_ONLY
        return self._check_space(client, key, held, record_bytes, self._quota)

    def _check_space(self, client: int, key: bytes, held: bytes, record_bytes: int, quota: int) -> int:
        """Return OK if the disk and the client's quota allow a record of this length in place of ``held``."""
        if self.is_full and record_bytes > len(held):
            return DISK_FULL
        replaces_own = bool(held) and _is_own(client, held)
        added_bytes = record_bytes - len(held) if replaces_own else cost(key, record_bytes)
        if added_bytes > 0 and self.table.usage(client) + added_bytes > quota:
            return OVER_QUOTA
        return OK


def _is_own(client: int, record: bytes) -> bool:
    return writer_of(record) == client
