"""A replica process's service for registers: small named values that clients read and write outside the file system.

It manages their database files, and sends replies after each commit.  The first write creates the files.  If they fail,
the registers become unavailable but the replica keeps running.
"""

import logging
import shutil
import struct
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.cluster import Cluster
from qunfs.cluster.model import is_keeper
from qunfs.net.connection import Connection
from qunfs.protocol.model.errors import MalformedMessage, StorageError
from qunfs.registers.messages import (
    CANNOT_MOVE,
    DISK_FULL,
    OK,
    OUT_OF_ORDER,
    READ,
    READ_ONLY,
    pack_reply,
    parse_request_untrusted,
)
from qunfs.registers.records import VARIANT_BYTES
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES, Durability

log = logging.getLogger("qunfs.server")

REOPEN_S: Final = 10.0
"""Delay after a failure before the files are opened again."""
_INITIAL_SPACE_MIN: Final = 4 * RESERVE_BYTES
"""Minimum free disk space for creating the files.  With less, their log and preallocation would fill the disk."""
_SPACE_CHECK_S: Final = 1.0
"""Interval between checks of the free disk space."""
_OWN_PREFIXES: Final = (b"mounts/", b"upkeep/", b"contents/")
"""Name prefixes of the registers that qunfs itself writes.  A cluster resize copies none, but these are rewritten."""
_REPLY_BYTES_AT_ONCE: Final = 1 << 20
"""Queued reply bytes above which replies are sent before the batch ends.  Small requests can have large replies."""


def _confined_prefixes(cluster: Cluster) -> dict[int, bytes]:
    """Map each confined client to the prefix of the only registers that it may write: its mounts' status records."""
    return {client.index: f"mounts/{client.name}/".encode() for client in cluster.clients if client.volume}


def _owners(cluster: Cluster) -> dict[bytes, set[int]]:
    """Map registers to their only writers: each client's proofs against servers, and the record that holds gc back."""
    proofs = {f"mounts/{client.name}/proofs".encode(): {client.index} for client in cluster.clients}
    return proofs | {b"contents/missing": {client.index for client in cluster.clients if is_keeper(client)}}


class RegisterService:
    """The handler of requests to read and write registers, which are small named values outside the file system.

    It queues the replies to a batch of messages until :meth:`answer` commits and sends them.
    """

    def __init__(self, cluster: Cluster, server: int, durability: Durability) -> None:
        self._cluster, self._confined, self._owners = cluster, _confined_prefixes(cluster), _owners(cluster)
        self._durability: Durability = durability
        self._directory = cluster.registers_directory(server)
        self._rows: DiskRows | None = None
        self._server: RegisterServer | None = None
        self._replies: list[tuple[Connection, bytes]] = []
        self._reply_bytes = 0
        self._reopen_at = self._space_check_at = 0.0
        self._applied_seen = self._fsyncs_before = 0

    def fsyncs(self) -> int:
        """Return the number of flushes to disk so far."""
        return self._fsyncs_before + (0 if self._rows is None else self._rows.fsyncs)

    def has_users(self, now: float) -> bool:
        """Return whether an application has written a register other than qunfs's own, or True if that is unknown."""
        try:
            if self._server is None and now >= self._reopen_at and self._directory.exists():
                self._open()
            return (
                self._directory.exists() if self._server is None else self._server.table.has_other_than(_OWN_PREFIXES)
            )
        except (OSError, StorageError, ValueError, struct.error) as error:
            self._fail(error, now)
            return True

    def take(self, connection: Connection, payload: bytes, now: float, wall_ns: int) -> None:
        """Handle one request and queue its reply.  Raises MalformedMessage."""
        if connection.peer.kind != "client":
            raise MalformedMessage("only clients use registers")
        try:
            reply = self._reply(connection.peer.index, payload, now, wall_ns)
        # Damaged rows raise ValueError or struct.error.
        except (OSError, StorageError, ValueError, struct.error) as error:
            self._fail(error, now)
            return
        self._replies.append((connection, reply))
        self._reply_bytes += len(reply)
        if self._reply_bytes > _REPLY_BYTES_AT_ONCE:
            self.answer(now)

    def answer(self, now: float) -> None:
        """Commit the writes so far, then send the queued replies."""
        if not self._replies:
            return
        try:
            if self._server is not None:
                self._server.table.commit()
        except StorageError as error:
            self._fail(error, now)
        replies, self._replies, self._reply_bytes = self._replies, [], 0
        for connection, reply in replies:
            connection.send(reply)

    def take_over(self, cluster: Cluster) -> None:
        """Switch to the rights and keys of a new cluster configuration."""
        self._cluster, self._confined, self._owners = cluster, _confined_prefixes(cluster), _owners(cluster)
        if self._server is not None:
            self._server = self._serve(self._server.table)

    def close(self) -> None:
        """Flush the acknowledged writes to disk and close the files."""
        try:
            if self._rows is not None:
                self._rows.sync()
        except StorageError as error:
            log.error(
                "cannot flush the register database in %s, so its last writes may be lost: %s", self._directory, error
            )
        self._close_files()

    def _reply(self, client: int, payload: bytes, now: float, wall_ns: int) -> bytes:
        kind, number, key, _, _ = parse_request_untrusted(payload)
        name = key[VARIANT_BYTES:]
        if kind != READ:
            if not name.startswith(self._confined.get(client, b"")) or client not in self._owners.get(name, {client}):
                return pack_reply(number, READ_ONLY)
            if self._cluster.resize is not None and not name.startswith(_OWN_PREFIXES):
                return pack_reply(number, CANNOT_MOVE)
        if self._rows is None or self._server is None:
            if now < self._reopen_at:
                return pack_reply(number, OUT_OF_ORDER)
            if not self._directory.exists():
                if kind == READ:
                    return pack_reply(number, OK)
                if shutil.disk_usage(self._directory.parent).free < _INITIAL_SPACE_MIN:
                    return pack_reply(number, DISK_FULL)
            self._open()
        assert self._rows is not None
        assert self._server is not None
        if now >= self._space_check_at or self._rows.applied != self._applied_seen:
            self._space_check_at, self._applied_seen = now + _SPACE_CHECK_S, self._rows.applied
            self._server.is_full = self._rows.room() < RESERVE_BYTES // 2
        return self._server.step(client, payload, wall_ns)

    def _open(self) -> None:
        self._rows = DiskRows(self._directory, self._durability)
        self._server = self._serve(Table(self._rows))
        self._rows.sync()  # Flush what a killed process left in the page cache, because it is about to be acknowledged.
        sync_directory(self._directory.parent)

    def _serve(self, table: Table) -> RegisterServer:
        # Imported late, because it is slow to load and most replicas never need it.
        from qunfs.cluster.signatures import ClientSignatures

        signatures = ClientSignatures(self._cluster)
        self._space_check_at = 0.0
        return RegisterServer(table, signatures.writers, signatures)

    def _fail(self, error: Exception, now: float) -> None:
        """Close the files after a storage error and drop the queued replies.  Clients retry and get OUT_OF_ORDER."""
        log.error("the registers in %s are unavailable, but the file system keeps running: %s", self._directory, error)
        self._replies, self._reopen_at = [], now + REOPEN_S
        self._close_files()

    def _close_files(self) -> None:
        if self._rows is not None:
            self._fsyncs_before += self._rows.fsyncs
            self._rows.close()
        self._rows = None
        self._server = None
