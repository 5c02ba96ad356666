"""A replica process's service for registers: small named values that clients read and write outside the file system.

It manages their database files, and sends replies after each commit.  The first write creates the files.  If they fail,
the registers become unavailable but the replica keeps running.  :mod:`.register_catch_up` replaces damaged ones.
"""

import logging
import shutil
import struct
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import sync_directory
from qunfs.base.trees import remove_tree
from qunfs.cluster import Cluster
from qunfs.cluster.register_rights import OWN_PREFIXES, RegisterRights
from qunfs.cluster.signatures import ClientSignatures
from qunfs.net.connection import Connection
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import DataLost, MalformedMessage, StorageError
from qunfs.protocol.replica.admission import Rights
from qunfs.registers.listing import Coverage, Entry
from qunfs.registers.messages import (
    DISK_FULL,
    LIST,
    OK,
    OUT_OF_ORDER,
    READ,
    READ_ONLY,
    STORE,
    Page,
    pack_page,
    pack_reply,
    parse_list_untrusted,
    parse_request_untrusted,
)
from qunfs.registers.records import NEVER_WRITTEN, Verifier, variant_of
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table
from qunfs.registers.value_selection import record_to_copy
from qunfs.server.database_checks import repair_structure
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES, Durability
from qunfs.server.store import MOVING, ReplicaStore, set_aside

log = logging.getLogger("qunfs.server")

REOPEN_S: Final = 10.0
"""Delay after a failure before the files are opened again."""
_INITIAL_SPACE_MIN: Final = 4 * RESERVE_BYTES
"""Minimum free disk space for creating the files.  With less, their log and preallocation would fill the disk."""
_SPACE_CHECK_S: Final = 1.0
"""Interval between checks of the free disk space."""
_REPLY_BYTES_AT_ONCE: Final = 1 << 20
"""Queued reply bytes above which replies are sent before the batch ends.  Small requests can have large replies."""


class RegisterService:
    """The handler of requests to read and write registers, which are small named values outside the file system.

    It queues the replies to a batch of messages until :meth:`answer` commits and sends them.
    """

    def __init__(
        self,
        cluster: Cluster,
        server: int,
        durability: Durability,
        admitted: Mapping[int, Rights] = frozendict(),
        store: ReplicaStore | None = None,
    ) -> None:
        """``admitted`` has the clients' rights at the present stage of a resize.  The caller keeps it current.

        The registers stay beside ``store`` if that is moved.
        """
        self._store = store
        self._admitted = admitted
        self.is_whole = True
        """False while this server may lack registers.  It then ignores clients, which ask other servers and retry."""
        self.is_volatile = False
        """True while the replica's files are gone, so that a write would not survive its process."""
        self.coverage: Coverage | None = None
        """The peers whose registers were copied after a loss, if some are yet to be heard."""
        self.is_damaged = False
        """True from the discovery of damage until the files are set aside."""
        self.is_witness = False
        """True if the peers may rely on these files before they are whole, because their loss was accepted."""
        self.lacks_only_copies = False
        """True if registers of the variants with f = 0, which no other server has, may have been lost."""
        self.on_open: Callable[[], None] | None = None
        self._cluster = cluster
        self._rights = RegisterRights(cluster)
        self._verifier: Verifier | None = None
        self._index = server
        self._durability: Durability = durability
        self._first_directory = cluster.registers_directory(server)
        self._rows: DiskRows | None = None
        self._server: RegisterServer | None = None
        self._replies: list[tuple[Connection, bytes]] = []
        self._reply_bytes = 0
        self._lacks_space = self._has_logged_loss = False
        self._reopen_at = self._space_check_at = 0.0
        self._applied_seen = self._fsyncs_before = 0

    @property
    def _directory(self) -> Path:
        if self._store is None:
            return self._first_directory
        return self._store.location / self._first_directory.name

    def fsyncs(self) -> int:
        """Return the number of flushes to disk so far."""
        return self._fsyncs_before + (0 if self._rows is None else self._rows.fsyncs)

    def has_files(self) -> bool:
        """Return whether the directory has a database, and it is the open one if one is open."""
        path = self._directory / "data.mdb"
        try:
            path.stat()
            return self._rows is None or self._rows.table.is_at(path.resolve())
        except FileNotFoundError:
            return False
        except OSError:  # Opening the files will report that.
            return True

    def is_failing(self, now: float) -> bool:
        """Return whether the files could not be used, or had no space for copies, when that was last tried."""
        return now < self._reopen_at or self._lacks_space

    def has_users(self, now: float) -> bool:
        """Return whether an application has written a register other than qunfs's own, or True if that is unknown."""
        try:
            if self._server is None and now >= self._reopen_at and lookups.exists(self._directory):
                self._open()
            if self._server is None:
                return lookups.exists(self._directory)
            return self._server.table.has_other_than(OWN_PREFIXES)
        except (OSError, StorageError, ValueError, struct.error) as error:
            self._fail(error, now)
            return True

    def take(self, connection: Connection, payload: bytes, now: float, wall_ns: int) -> None:
        """Handle one request and queue its reply.  Raises MalformedMessage."""
        try:
            reply = self._reply_to(connection.peer, payload, now, wall_ns)
        # Damaged rows raise ValueError or struct.error.
        except (OSError, StorageError, ValueError, struct.error) as error:
            self._fail(error, now)
            return
        if not reply:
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
        replies = self._replies
        self._replies = []
        self._reply_bytes = 0
        for connection, reply in replies:
            connection.send(reply)

    def adopt(self, entries: list[Entry], now: float, wall_ns: int) -> int | None:
        """Store and commit what the peers vouch for.  Return how many records were new, or None on failure."""
        try:
            if self._open_for(READ, now) != OK:
                return None
            self._lacks_space = False
            copied = 0
            for entry in entries:
                record = self._record_to_adopt(entry, wall_ns)
                if record:
                    status = self._open_for(STORE, now)
                    if self._server is not None:
                        status = self._server.adopt(entry.key, record)
                    self._lacks_space = status == DISK_FULL
                    if self._lacks_space:
                        return None
                    copied += int(status == OK)
            if self._server is not None:
                self._server.table.commit()
        except (OSError, StorageError, ValueError, struct.error) as error:
            self._fail(error, now)
            return None
        return copied

    def _record_to_adopt(self, entry: Entry, wall_ns: int) -> bytes:
        """Return the peers' record that should replace this server's own, or NEVER_WRITTEN if there is none."""
        held = NEVER_WRITTEN if self._server is None else self._server.intact_record(entry.key)
        if self._index >= entry.variant.n or max(entry.records, default=NEVER_WRITTEN) <= held:
            return NEVER_WRITTEN
        record, is_valid = record_to_copy(entry.variant, entry.key, entry.records, self._keys(), self._rights, wall_ns)
        return record if record > held and (is_valid or not held) else NEVER_WRITTEN

    def take_over(self, cluster: Cluster) -> None:
        """Switch to the rights and keys of a new cluster configuration."""
        self._cluster = cluster
        self._rights = RegisterRights(cluster)
        self._verifier = None
        if self._server is not None:
            self._server = self._serve(self._server.table)

    def accept_loss(self, now: float) -> None:
        """Open the files, if there are any, and give up the writes that their log has lost."""
        try:
            if self._server is None and lookups.exists(self._directory):
                self._open(accept_loss=True)
        except (OSError, StorageError, ValueError, struct.error) as error:
            self._fail(error, now)

    def set_aside(self, now: float) -> None:
        """Move damaged files to a subdirectory, in place of earlier ones.  The loss must be on record, durably."""
        self._close_files()
        remove_tree(self._directory / "old1", ignore_errors=True)  # Otherwise a failing disk would fill up with them.
        try:
            log.warning("the damaged registers are now in %s: check the disk", set_aside(self._directory))
        except StorageError as error:
            self._fail(error, now)
        else:
            self.is_damaged = False
            self._reopen_at = now

    def flush_last_record(self, now: float) -> None:
        """Flush the number of the log's last record, if the files are open."""
        try:
            if self._rows is not None:
                self._rows.flush_last_record()
        except StorageError as error:
            self._fail(error, now)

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

    def _reply_to(self, peer: Peer, payload: bytes, now: float, wall_ns: int) -> bytes:
        """Return the reply to a request, or nothing."""
        if payload[0] == LIST:
            return self._page(parse_list_untrusted(payload), now)
        if peer.kind != "client":
            raise MalformedMessage("only clients read and write registers")
        return self._reply(peer.index, payload, now, wall_ns)

    def _page(self, after: bytes, now: float) -> bytes:
        if self._open_for(READ, now) != OK:
            return b""
        rows, is_last = ([], True) if self._server is None else self._server.table.page(after)
        return pack_page(Page(after, rows, is_last, (self.is_whole or self.is_witness) and not self.is_damaged))

    def _reply(self, client: int, payload: bytes, now: float, wall_ns: int) -> bytes:
        kind, number, key, _, record = parse_request_untrusted(payload)
        is_copy = kind == STORE and self._is_mover(client)
        if kind != READ and not is_copy and not self._rights.allows(client, key):
            return pack_reply(number, READ_ONLY)
        if not self._knows(key):
            return b""
        status = self._open_for(kind, now)
        if kind == READ and status == OK and self._may_be_lost(key):
            status = OUT_OF_ORDER
        if self._server is None or status != OK:
            return pack_reply(number, status)
        if is_copy:
            return pack_reply(number, self._server.adopt(key, record))
        return self._server.step(client, payload, wall_ns)

    def _is_mover(self, client: int) -> bool:
        """Return whether a client is ``qunfs resize``, copying records to a new server that is not yet open."""
        resize = self._cluster.resize
        if resize is None or client != resize.copy.index:
            return False
        return client in self._admitted and self._admitted[client].read_write

    def _knows(self, key: bytes) -> bool:
        """Return whether this server has every write to a register that it may have acknowledged."""
        if self.coverage is None or not self.is_whole:
            return self.is_whole
        variant = variant_of(key)
        return variant is None or self.coverage.is_enough_for(variant)

    def _may_be_lost(self, key: bytes) -> bool:
        """Return whether a register is absent here, and its only copy may have been among lost files."""
        variant = variant_of(key) if self.lacks_only_copies else None
        if variant is None or variant.f or (self._server is not None and self._server.table.record(key)):
            return False
        if not self._has_logged_loss:
            log.error("the registers with f = 0 were lost: write them anew, or start once with --accept-loss")
        self._has_logged_loss = True
        return True

    def _open_for(self, kind: int, now: float) -> int:
        """Open the files, and return OK or the reason why not.  A READ does not create them."""
        if self.is_volatile and kind != READ:
            return OUT_OF_ORDER
        if self._rows is None or self._server is None:
            if now < self._reopen_at:
                return OUT_OF_ORDER
            if not lookups.exists(self._directory):
                if kind == READ:
                    return OK
                if shutil.disk_usage(self._directory.parent).free < _INITIAL_SPACE_MIN:
                    return DISK_FULL
            self._open()
        assert self._rows is not None
        assert self._server is not None
        if now >= self._space_check_at or self._rows.applied != self._applied_seen:
            self._space_check_at = now + _SPACE_CHECK_S
            self._applied_seen = self._rows.applied
            self._server.is_full = self._rows.free_space() < RESERVE_BYTES // 2
        return OK

    def _open(self, accept_loss: bool = False) -> None:
        if lookups.exists(self._directory / MOVING):  # A crash has interrupted this move.
            set_aside(self._directory)
        repair_structure(self._directory)
        self._rows = DiskRows(self._directory, self._durability, accept_loss, has_checksums=False)
        self._server = self._serve(Table(self._rows))
        if self._rows.has_lost:
            self._server.table.checkpoint()  # This replaces the damaged log, which the next start would refuse.
        self._rows.sync()  # Flush what a killed process left in the page cache, because it is about to be acknowledged.
        sync_directory(self._directory.parent)
        if self.on_open is not None:
            self.on_open()

    def _serve(self, table: Table) -> RegisterServer:
        self._space_check_at = 0.0
        writers = {client.index for client in self._cluster.clients if client.rights == "rw"}
        return RegisterServer(table, writers, self._keys())

    def _keys(self) -> Verifier:
        if self._verifier is None:
            self._verifier = ClientSignatures(self._cluster)
        return self._verifier

    def _fail(self, error: Exception, now: float) -> None:
        """Close the files after a storage error and drop the queued replies.  Clients retry and get OUT_OF_ORDER."""
        log.error("the registers in %s are unavailable, but the file system keeps running: %s", self._directory, error)
        self._replies = []
        self._reopen_at = now + REOPEN_S
        self.is_damaged |= isinstance(error, (DataLost, ValueError, struct.error))
        self._close_files()

    def _close_files(self) -> None:
        if self._rows is not None:
            self._fsyncs_before += self._rows.fsyncs
            self._rows.close()
        self._rows = None
        self._server = None
