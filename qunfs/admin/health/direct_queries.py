"""Query servers over direct connections, without a Q/U client, using the keys of a client or of a server."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from typing import Any, Final

from qunfs.admin.health.replicas import TIMED_OUT, ClusterStatus, cause_of
from qunfs.base import lookups
from qunfs.client.driver.timeouts import ROUND_TRIPS, LinkMonitor
from qunfs.cluster import Cluster
from qunfs.host.processes import replica_pid
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.net import name_lookups
from qunfs.net.blocks import messages
from qunfs.net.causes import MALFORMED
from qunfs.net.connection import Connection
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer, TlsIdentity
from qunfs.protocol.model.errors import LocalError, MalformedMessage
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import StatusQuery, StatusReply
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import mask_of

TIMEOUT_S: Final = 3.0
"""How long a server has to accept a connection, and then again to reply, unless the others are slow too."""
_SETTLE_S: Final = 5.0
"""Time to wait for replicas that were started together to answer each other, so that a command may follow ``up``."""


def settled(status: ClusterStatus, fetch: Callable[[], ClusterStatus]) -> ClusterStatus:
    """Return ``status``, or a later one from ``fetch`` if replicas have only just started and will soon be ready."""
    end = time.monotonic() + _SETTLE_S
    while status.those(_has_just_started) and not status.silent() and time.monotonic() < end:
        time.sleep(_SETTLE_S / 25)
        status = fetch()
    return status


def _has_just_started(replica: ReplicaStatus) -> bool:
    return replica.is_starting and not replica.lacks_data and 0 < replica.count("uptime_s") < _SETTLE_S


def server_keys(cluster: Cluster) -> TlsIdentity | None:
    """Return the keys of one of this machine's servers, if it has any.  Raises LocalError if they are unusable."""
    here = (server for server in range(cluster.n) if lookups.is_dir(cluster.server_directory(server)))
    return next(map(cluster.server_tls, here), None)


def keys_here(cluster: Cluster, client: str | None) -> TlsIdentity:
    """Return a client's keys, or a local server's if no client was named and the default client's are unusable.

    Client keys are preferred, because replicas mistake a connection with a server's keys for that server.
    """
    try:
        return cluster.client_tls(client)
    except LocalError:
        keys = server_keys(cluster) if client is None else None
        if keys is None:
            raise
        return keys


def look_up_servers(cluster: Cluster) -> None:
    """Look up the servers' names before any timeout begins, so that a slow name server is not taken for their fault."""
    addresses = []
    for server in cluster.servers:
        runs_here = cluster.local_directory(server.index) is not None and replica_pid(cluster, server.index) is not None
        if not runs_here:
            addresses.append((server.host, server.port))
            if cluster.replicates_contents:
                addresses.append((server.host, server.block_port))
    name_lookups.look_up_ahead(addresses)


def status_of_others(cluster: Cluster, server: int) -> ClusterStatus:
    """Return the other replicas' status, queried with a server's keys.  Raises LocalError if those are unusable."""
    return status_as(cluster, cluster.server_tls(server), set(range(cluster.n)) - {server})


def status_as(cluster: Cluster, keys: TlsIdentity, servers: Iterable[int], seconds: float = 0.0) -> ClusterStatus:
    """Return the status of the given replicas, queried with ``keys``."""

    def parse(server: int, payload: bytes) -> dict[str, Any] | None:
        try:
            reply = parse_reply_untrusted(payload)[1]
        except MalformedMessage:  # This is a request meant for the server whose keys we use.  The sender will retry it.
            return None
        if not isinstance(reply, StatusReply):
            return None
        wall_ns = reply.values.pop("wall_ns", None)
        if isinstance(wall_ns, int):
            halfway = (calls.connected_at[server] + time.time()) / 2  # This is about when the replica read its clock.
            reply.values["clock_ahead_s"] = wall_ns / 1e9 - halfway
        return reply.values

    calls = RequestBatch([StatusQuery().pack(1)], parse, seconds)
    calls.run(cluster, keys, servers, to_blocks=False)
    answers = [next(iter(calls.replies[server]), None) for server in range(cluster.n)]
    return ClusterStatus(cluster, answers, calls.why, calls.round_trips_s)


class RequestBatch:
    """A batch of requests, sent to several servers concurrently.

    ``parse`` gets a server's number and a frame, and returns the reply, or None for a frame to ignore.  After
    :meth:`run`, the results are in ``replies``.  The ``on_*`` methods are the reactor's callbacks.
    """

    def __init__(self, requests: Sequence[bytes], parse: Callable[[int, bytes], Any], seconds: float) -> None:
        self._requests = requests
        self._parse = parse
        self._seconds = seconds or TIMEOUT_S
        self._awaited: dict[int, float] = {}
        """Map from each server that has yet to reply to the time at which it was dialled or, later, asked."""
        self._borrowed_s: dict[int, float] = {}
        """Map from server to the time by which its handshake has exceeded the timeout.  Its reply gets that much less.
        """
        self._links = LinkMonitor()
        self.round_trips_s: dict[int, float] = {}
        """Map from server to the time from the requests to its first reply."""
        self._undialled: list[int] = []
        self.connected_at: dict[int, float] = {}
        self.replies: defaultdict[int, list[Any]] = defaultdict(list)
        self.why: dict[int, str] = {}
        """Map from server to the reason why its connection failed.  A timeout has no entry."""

    def run(self, cluster: Cluster, keys: TlsIdentity, servers: Iterable[int], to_blocks: bool) -> None:
        """Send the requests, and wait until each server has replied, failed or timed out."""
        look_up_servers(cluster)
        with closing(Reactor(self, keys, cluster.peers, messages.LIMITS if to_blocks else DEFAULT_LIMITS)) as reactor:
            self._undialled = sorted(servers)
            self._awaited = dict.fromkeys(self._undialled, time.monotonic())
            self._wait(reactor, cluster, to_blocks, self._seconds)
            # If more live servers are late than can be faulty, their disks are slow.  Allow the time for each request.
            late = [server for server in self._awaited if server in self.connected_at]
            if cluster.quorums.exceeds_faulty(mask_of(late)):
                self._wait(reactor, cluster, to_blocks, self._seconds * len(self._requests))
            for server in set(self._awaited).difference(self.connected_at):
                address = cluster.servers[server]
                lookup = name_lookups.known((address.host, address.block_port if to_blocks else address.port))
                if lookup is not None and not lookup.addresses:
                    self.why[server] = lookup.failure
            self._awaited.clear()

    def _wait(self, reactor: Reactor, cluster: Cluster, to_blocks: bool, seconds: float) -> None:
        """Dial the servers and handle their replies, until none is awaited or the last one's time is up."""
        while self._awaited:
            last_began = max(map(self._since, self._awaited))
            left_s = self._links.left_s(last_began, seconds)
            if left_s <= 0:
                return
            if not self._undialled:
                reactor.poll(left_s)
                self._links.sample(reactor, cluster.quorums, time.monotonic())
                continue
            server = self._undialled.pop(0)
            peer = Peer("server", server)
            address = cluster.servers[server]
            if to_blocks:
                reactor.dial(peer, address.host, address.block_port, cluster.local_blocks_directory(server))
            else:
                reactor.dial(peer, address.host, address.port, cluster.local_directory(server))

    def _since(self, server: int) -> float:
        """Return when a server's current timeout began.

        There is one timeout for the handshake and one for the replies.  A distant server may overrun the first, and the
        excess is then deducted from the second.  So a liar gains no time in total by pretending to be distant.
        """
        if server in self.connected_at:
            return self._awaited[server] - self._borrowed_s[server]
        return self._awaited[server] + min(self._seconds, ROUND_TRIPS * self._links.round_trip_s(server))

    def on_connected(self, connection: Connection) -> None:
        """Send the requests."""
        server = connection.peer.index
        self._borrowed_s[server] = max(0.0, -self._links.left_s(self._awaited[server], self._seconds))
        self.connected_at[server] = time.time()
        self._awaited[server] = time.monotonic()
        for request in self._requests:
            connection.send(request)

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Collect the replies."""
        for connection, payload in batch:
            server = connection.peer.index
            now = time.monotonic()
            self._links.heard.add(server)
            try:
                reply = self._parse(server, payload) if server in self._awaited else None
                if reply is not None:
                    self.replies[server].append(reply)
                    self.round_trips_s.setdefault(server, now - self._awaited[server])
                    self._links.replied(server, self._awaited[server], now)
            except MalformedMessage as error:
                connection.close(f"{MALFORMED}: {error}")
            if len(self.replies[server]) == len(self._requests):
                self._awaited.pop(server, None)

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Treat a lost connection like a failed one."""
        self.on_dial_failed(connection.peer, reason)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Record the failure and stop waiting for the server, or reconnect if only the handshake has timed out."""
        if cause_of(reason) == TIMED_OUT and peer.index not in self.connected_at:
            self._undialled.append(peer.index)
        elif self._awaited.pop(peer.index, None) is not None:
            self.why[peer.index] = reason
