"""A block server's event loop: serve clients round-robin, sync all their PUTs at once, then acknowledge them.

A connection is not read while it has queued requests, and those are not served until its last reply has been sent.  So
a client can occupy little of the server's memory, whatever it sends.

The replica's scheduler (server/fair_scheduler.py) does not fit here.  It has one queue for all connections of a client,
so a connection that reads no replies would stall the others.  It also counts CPU time, whereas the cost of a block is
disk wait.
"""

import contextlib
import math
import sqlite3
import time
from collections import Counter, deque
from collections.abc import Collection
from typing import Any, Final

from qunfs.cluster import Client, Cluster
from qunfs.cluster.reload_check import renewed_servers
from qunfs.cluster.resize_gate import ResizeGate
from qunfs.cluster.watcher import LOOK_S, ConfigWatcher
from qunfs.host import directory_tracking
from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import GET, MORE, PUT, QUESTION, WATCH, BlockStatus, Verb
from qunfs.net.connection import Connection
from qunfs.net.host_port import format_address
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError, MalformedMessage
from qunfs.server.blocks.request_handler import RequestHandler
from qunfs.server.blocks.space_notices import SpaceSubscription
from qunfs.server.blocks.store import log

_TIME_SLICE_S: Final = 0.002
"""Maximum time for which one client is served per loop iteration, shared by all its connections."""
_GROUP_MAX: Final = 32
"""Number of PUTs that triggers a sync.  It is half of a client's limit in flight, so the client keeps sending."""
_GROUP_S: Final = 0.05
"""Maximum time by which a sync is delayed for a PUT that announces more PUTs."""
_SEGMENT_CHECK_S: Final = 60.0
"""Pause between rounds of checking the segment files.  A large store's round takes one step each ``LOOK_S``."""
_OTHER_SERVER: Final = Client(0, "a server", b"", rights="ro", squash="all")
"""The client rights given to another server that queries the status.

They hide the names of snapshots' header blocks, which would give access to all files in the snapshots.
"""


class BlockService:
    """The network service of one block server."""

    def __init__(self, cluster: Cluster, server: int, handler: RequestHandler) -> None:
        self._server = server
        self._handler = handler
        tls = cluster.server_tls(server)
        self.reactor: Final = Reactor(self, tls, cluster.peers, messages.LIMITS, network=messages.NETWORK)
        self._waiting: dict[Connection, deque[bytes]] = {}
        """The queued requests of each connection, with the least recently served connection first."""
        self._paused: set[Connection] = set()
        self._client_connections: set[Connection] = set()
        self._unsynced: list[tuple[Connection, BlockStatus]] = []
        """The PUTs whose replies wait for the next sync."""
        self._sync_at = math.inf
        self._served: Counter[int] = Counter()
        self._watches: dict[Connection, SpaceSubscription] = {}
        self._notify_at = 0.0
        self._check_segments_at = time.monotonic() + _SEGMENT_CHECK_S
        self._verify_at = 0.0
        self._reclaim_at = 0.0
        self._watcher = ConfigWatcher(f"block server {server}", log, self._renew)
        self._use(cluster)

    def listen(self) -> None:
        """Start accepting connections.  Raise LocalError if the address cannot be bound."""
        this_server = self._cluster.servers[self._server]
        local = self._cluster.local_blocks_directory(self._server)
        if local is not None:
            with contextlib.suppress(OSError):  # The local socket is optional, since clients can use TCP.
                local.mkdir(mode=0o700, exist_ok=True)
        host = self._cluster.listen_host(self._server)
        self.reactor.listen(host, this_server.block_port, local)
        log.info("block server %d listens on %s", self._server, format_address(host, this_server.block_port))

    def step(self) -> None:
        """Run one iteration of the event loop: poll, serve each client, and sync if that is due."""
        has_work = any(not connection.backlog() for connection in self._waiting)
        due = self._sync_at
        if self._handler.store.losses.verification is not None:
            due = min(due, self._verify_at)
        self.reactor.poll(0 if has_work else max(0, min(LOOK_S, due - time.monotonic())))
        if not self._handler.store.require_in_place() and directory_tracking.has_moved(self._cluster.run_directory):
            raise LocalError(f"{self._cluster.directory} was moved, and will be reopened at its new place")
        self._handler.store.tick()
        self._reload_cluster()
        self._serve_round()
        if len(self._unsynced) >= _GROUP_MAX or time.monotonic() >= self._sync_at:
            self._acknowledge()
        # Other processes use the disk too, so free space changes even without PUTs.
        elif time.monotonic() >= self._notify_at:
            self._notify_all()
        if time.monotonic() >= self._check_segments_at:
            self._check_segments()
        self._verify_slice()
        if time.monotonic() >= self._reclaim_at:
            self._reclaim()

    def _serve_round(self) -> None:
        """Give each client with queued requests one time slice, which its connections share."""
        spent_s: dict[Peer, float] = {}
        for connection in list(self._waiting):
            before_s = spent_s.get(connection.peer, 0.0)
            if before_s < _TIME_SLICE_S:
                spent_s[connection.peer] = before_s + self._serve_slice(connection, _TIME_SLICE_S - before_s)
            self._pause(connection, connection in self._waiting)

    def _check_segments(self) -> None:
        """Check the next few segment files for lost data, and schedule the next step or round."""
        self._check_segments_at = time.monotonic() + _SEGMENT_CHECK_S
        with contextlib.suppress(OSError, sqlite3.OperationalError):  # Disk errors are reported when a PUT fails.
            self._handler.store.condition()
            if self._handler.store.next_checked:
                self._check_segments_at = time.monotonic() + LOOK_S

    def _reclaim(self) -> None:
        try:
            self._handler.store.reclaim()
        except OSError as error:
            log.warning("block server %d cannot free the space of deleted blocks: %s", self._server, error)
        self._reclaim_at = time.monotonic() + LOOK_S

    def _verify_slice(self) -> None:
        """Give the verification of the blocks as much time as one client gets."""
        began = time.monotonic()
        if began < self._verify_at:
            return
        try:
            while self._handler.store.verify_next() and time.monotonic() - began < _TIME_SLICE_S:
                pass
        except OSError, sqlite3.OperationalError:  # Disk errors are reported when a PUT fails.
            self._verify_at = began + LOOK_S

    def figures(self) -> dict[str, Any]:
        """Return the usage and request counts that the replica publishes in its metrics."""
        usage = self._handler.store.usage()
        served = self._served
        sizes = {"blocks": usage.blocks, "bytes": usage.bytes, "free": usage.free, "total": usage.total}
        sizes["losses"] = self._handler.store.losses.count()
        return {**sizes, "requests": {"put": served[PUT], "get": served[GET], "question": served[QUESTION]}}

    # ---- Reactor callbacks

    def on_connected(self, connection: Connection) -> None:
        """Handle a new connection, and close those of clients that are no longer admitted."""
        connection.widen(messages.SOCKET_BYTES)
        if connection.peer.kind != "client":
            return
        self._client_connections.add(connection)
        try:
            self._gate.let_in(connection.peer)
        except OSError as error:
            log.error("block server %d cannot record a step of the resize: %s", self._server, error)
            connection.close("the resize step could not be recorded")
        self._hang_up_on_others()

    def _hang_up_on_others(self) -> None:
        for connection in list(self._client_connections):
            if connection.peer.index not in self._gate.admitted:
                connection.close("the client is no longer admitted")

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Queue received requests until the event loop next serves their connection."""
        for connection, payload in batch:
            self._waiting.setdefault(connection, deque()).append(payload)

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Discard the queued requests and other state of a closed connection."""
        log.debug("connection to %s ended: %s", connection.peer, reason)
        self._waiting.pop(connection, None)
        self._watches.pop(connection, None)
        self._paused.discard(connection)
        self._client_connections.discard(connection)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Do nothing, because a block server makes no outgoing connections."""

    # ---- Serving requests

    def _serve_slice(self, connection: Connection, length_s: float) -> float:
        """Serve a connection for up to ``length_s``, move it to the end of the queue, and return the time used."""
        frames = self._waiting.pop(connection)
        began = now = time.monotonic()
        while frames and not connection.closed and not connection.backlog() and now - began < length_s:
            self._serve(connection, frames.popleft(), now)
            now = time.monotonic()
        if frames and not connection.closed:
            self._waiting[connection] = frames
        return now - began

    def _serve(self, connection: Connection, payload: bytes, now: float) -> None:
        try:
            request = messages.parse_request_untrusted(payload)
        except MalformedMessage as error:
            log.warning("%s sent the block server a malformed message: %s", connection.peer, error)
            connection.close(f"malformed message: {error}")
            return
        if connection.peer.kind == "client":
            caller = self._gate.admitted[connection.peer.index]
        elif request.kind == QUESTION and request.detail in messages.STATUS_VERBS and request.time_ns != WATCH:
            caller = _OTHER_SERVER
        else:
            connection.close("only clients may make this request")
            return
        self._served[request.kind] += 1
        answer = self._handler.answer(caller, request)
        if answer is None:
            return
        status, body = answer
        if request.kind == PUT:
            self._unsynced.append((connection, status))
            self._sync_at = min(self._sync_at, now + _GROUP_S if request.detail == MORE else now)
            return
        subscribes = request.kind == QUESTION and request.detail == Verb.USAGE and request.time_ns == WATCH
        if subscribes and status == BlockStatus.OK:
            self._watches[connection] = watch = SpaceSubscription(connection)
            self._notify([watch])
        connection.send_now(bytes((request.kind, status)), body)

    def _acknowledge(self) -> None:
        """Sync the pending PUTs and send their replies."""
        committed = self._handler.commit()
        # Send free-space notices first, so that other clients learn that the space is used up before the PUT returns.
        self._notify_all()
        for connection, status in self._unsynced:
            connection.send(bytes((PUT, committed if status is BlockStatus.OK else status)))
        self.reactor.flush()
        self._unsynced = []
        self._sync_at = math.inf

    def _notify_all(self) -> None:
        self._notify_at = time.monotonic() + LOOK_S
        self._notify(self._watches.values())

    def _notify(self, watches: Collection[SpaceSubscription]) -> None:
        """Send a free-space notice to each of these subscribers whose space has changed enough."""
        with contextlib.suppress(OSError):  # Disk errors are reported when a PUT fails.
            disk_bytes = self._handler.store.space.free() // self._sharing if watches else 0
            for watch in list(watches):
                if not watch.connection.closed:
                    watch.send(self._handler.left(self._gate.admitted[watch.connection.peer.index], disk_bytes))
        self.reactor.flush()

    def _pause(self, connection: Connection, paused: bool) -> None:
        if paused != (connection in self._paused):
            self._paused ^= {connection}
            connection.pause(paused)

    # ---- Reloading cluster.toml

    def _reload_cluster(self) -> None:
        """Reload cluster.toml if it has changed.  This precedes serving, so a removed client is locked out at once."""
        if self._watcher.is_due(self._cluster):
            addresses = self._cluster.servers[self._server].addresses
            self._watcher.reload(self._cluster)
            if self._cluster.servers[self._server].addresses != addresses:
                raise LocalError("its address in cluster.toml has changed")

    def _renew(self, new: Cluster) -> None:
        if new.server_set != self._cluster.server_set:
            raise LocalError("a resize has ended, and this server is no longer part of the cluster")
        is_renewed = self._server in renewed_servers(self._cluster, new)
        self.reactor.renew(new.server_tls(self._server), new.peers, everyone=is_renewed)
        self._use(new)

    def _use(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._gate = ResizeGate(cluster, self._server)
        self.reactor.gate = self._gate.refusal
        self._hang_up_on_others()
        self._handler.follow(cluster, self._server)
        self._sharing = sum(other.host == cluster.servers[self._server].host for other in cluster.servers)
        """Number of servers on this host, which are assumed to share a disk."""
        self._notify_at = 0.0
