"""The registers of a replica process: their files, and replies that wait for the commit.

The files are made by the first write.  When they fail, the registers are out of order and the replica goes on.
"""

import logging
import shutil
import struct
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.cluster import Cluster
from qunfs.net.connection import Connection
from qunfs.protocol.model.errors import MalformedMessage, StorageError
from qunfs.registers.messages import CANNOT_MOVE, DISK_FULL, OK, OUT_OF_ORDER, READ, pack_reply, parse_request_untrusted
from qunfs.registers.records import VARIANT_BYTES
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES, Durability

log = logging.getLogger("qunfs.server")

REOPEN_S: Final = 10.0
"""How long after a failure the files are tried again."""
_ROOM_AT_FIRST: Final = 4 * RESERVE_BYTES
"""With less room no files are made: their log and reserve would take the last that the file system has."""
_LOOK_S: Final = 1.0
"""How often to look whether the disk has room."""
_OWN: Final = (b"mounts/", b"upkeep/", b"contents/")
"""The registers that qunfs itself writes have names that begin so.  They are written anew after a resize."""
_REPLY_BYTES_AT_ONCE: Final = 1 << 20
"""Replies beyond this leave before the batch is over: short questions can have long answers."""


class RegisterService:
    """Takes the frames of a batch that are about registers; :meth:`answer` ends the batch."""

    def __init__(self, cluster: Cluster, server: int, durability: Durability) -> None:
        self._cluster = cluster
        self._durability: Durability = durability
        self._directory = cluster.registers_directory(server)
        self._rows: DiskRows | None = None
        self._server: RegisterServer | None = None
        self._replies: list[tuple[Connection, bytes]] = []
        self._reply_bytes = 0
        self._reopen_at = self._look_at = 0.0
        self._applied_seen = self._fsyncs_before = 0

    def fsyncs(self) -> int:
        """How often something was brought to the disk."""
        return self._fsyncs_before + (0 if self._rows is None else self._rows.fsyncs)

    def has_users(self, now: float) -> bool:
        """Return whether a program has written a register that is not one of qunfs's own, or may have."""
        try:
            if self._server is None and now >= self._reopen_at and self._directory.exists():
                self._open()
            return self._directory.exists() if self._server is None else self._server.table.has_other_than(_OWN)
        except (OSError, StorageError, ValueError, struct.error) as error:
            self._fail(error, now)
            return True

    def take(self, connection: Connection, payload: bytes, now: float, wall_ns: int) -> None:
        """Serve one request.  Raises MalformedMessage."""
        if connection.peer.kind != "client":
            raise MalformedMessage("only clients use registers")
        try:
            reply = self._reply(connection.peer.index, payload, now, wall_ns)
        except (OSError, StorageError, ValueError, struct.error) as error:  # the last two from damaged rows
            self._fail(error, now)
            return
        self._replies.append((connection, reply))
        self._reply_bytes += len(reply)
        if self._reply_bytes > _REPLY_BYTES_AT_ONCE:
            self.answer(now)

    def answer(self, now: float) -> None:
        """Make everything so far durable, then queue the replies."""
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
        """Go by the rights and keys of another version of the cluster."""
        self._cluster = cluster
        if self._server is not None:
            self._server = self._serve(self._server.table)

    def close(self) -> None:
        """Bring what was acknowledged to the disk, and let go of the files."""
        try:
            if self._rows is not None:
                self._rows.sync()
        except StorageError as error:
            log.error("the registers in %s may lack their last writes: %s", self._directory, error)
        self._let_go()

    def _reply(self, client: int, payload: bytes, now: float, wall_ns: int) -> bytes:
        if self._cluster.resize is not None:
            kind, number, key, _, _ = parse_request_untrusted(payload)
            if kind != READ and not key[VARIANT_BYTES:].startswith(_OWN):
                return pack_reply(number, CANNOT_MOVE)
        if self._rows is None or self._server is None:
            kind, number, _, _, _ = parse_request_untrusted(payload)
            if now < self._reopen_at:
                return pack_reply(number, OUT_OF_ORDER)
            if not self._directory.exists():
                if kind == READ:
                    return pack_reply(number, OK)
                if shutil.disk_usage(self._directory.parent).free < _ROOM_AT_FIRST:
                    return pack_reply(number, DISK_FULL)
            self._open()
        assert self._rows is not None
        assert self._server is not None
        if now >= self._look_at or self._rows.applied != self._applied_seen:
            self._look_at, self._applied_seen = now + _LOOK_S, self._rows.applied
            self._server.is_full = self._rows.room() < RESERVE_BYTES // 2
        return self._server.step(client, payload, wall_ns)

    def _open(self) -> None:
        self._rows = DiskRows(self._directory, self._durability)
        self._server = self._serve(Table(self._rows))
        self._rows.sync()  # what a killed process had left to the kernel is about to be acknowledged
        sync_directory(self._directory.parent)

    def _serve(self, table: Table) -> RegisterServer:
        from qunfs.cluster.signatures import Signatures  # slow to load, and most replicas never need it

        signatures = Signatures(self._cluster)
        self._look_at = 0.0
        return RegisterServer(table, signatures.writers, signatures)

    def _fail(self, error: Exception, now: float) -> None:
        """Nothing of this batch is answered; clients ask again, and are told."""
        log.error("the registers in %s are out of order; the file system goes on: %s", self._directory, error)
        self._replies, self._reopen_at = [], now + REOPEN_S
        self._let_go()

    def _let_go(self) -> None:
        if self._rows is not None:
            self._fsyncs_before += self._rows.fsyncs
            self._rows.close()
        self._rows = None
        self._server = None
