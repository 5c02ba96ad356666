"""This module asks servers with whatever keys a machine has, since a server's machine need not have a client's."""

import time
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Any, Final

from qunfs.admin.cluster_status import ClusterStatus
from qunfs.cluster import Cluster
from qunfs.net.connection import Connection
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer, TlsIdentity
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import StatusQuery, StatusReply
from qunfs.protocol.model.parsing import parse_reply_untrusted

ANSWER_SECONDS_MAX: Final = 3.0


def status_of_others(loaded: Cluster, server: int) -> ClusterStatus:
    """Raises LocalError when the server's keys cannot be used."""
    return status_as(loaded, loaded.server_tls(server), set(range(loaded.n)) - {server})


def status_as(loaded: Cluster, keys: TlsIdentity, servers: Iterable[int]) -> ClusterStatus:
    """Ask some replicas for their status."""
    calls = _call(loaded, keys, _Calls(loaded.n, servers, to_blocks=False))
    return ClusterStatus(loaded, calls.answers, calls.why)


def silent_block_servers(loaded: Cluster, keys: TlsIdentity) -> list[int]:
    """Return the block servers that do not greet."""
    servers = range(loaded.n if loaded.replicates_contents else 0)
    calls = _call(loaded, keys, _Calls(loaded.n, servers, to_blocks=True))
    return [server for server in servers if calls.answers[server] is None]


def _call(loaded: Cluster, keys: TlsIdentity, calls: "_Calls") -> "_Calls":
    until = time.monotonic() + ANSWER_SECONDS_MAX
    with closing(Reactor(calls, keys, loaded.peers)) as reactor:
        for server in sorted(calls.awaited):
            peer, address = Peer("server", server), loaded.servers[server]
            if calls.to_blocks:
                reactor.dial(peer, address.host, address.block_port, loaded.local_blocks_directory(server))
            else:
                reactor.dial(peer, address.host, address.port, loaded.local_directory(server))
        while calls.awaited and (left_s := until - time.monotonic()) > 0:
            reactor.poll(left_s)
    return calls


class _Calls:
    """This puts one question to each replica.  Of a block server, it takes the greeting for the answer.

    It ignores their questions, which they repeat when the real server runs.
    """

    def __init__(self, n: int, servers: Iterable[int], to_blocks: bool) -> None:
        self.answers: list[dict[str, Any] | None] = [None] * n
        self.awaited, self.to_blocks = set(servers), to_blocks
        self.why: dict[int, str] = {}

    def on_connected(self, connection: Connection) -> None:
        if self.to_blocks:
            self.answers[connection.peer.index] = {}
            self.awaited.discard(connection.peer.index)
        else:
            connection.send(StatusQuery().pack(1))

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        for connection, payload in batch:
            with suppress(MalformedMessage):
                if isinstance(reply := parse_reply_untrusted(payload)[1], StatusReply):
                    self.answers[connection.peer.index] = reply.values
                    self.awaited.discard(connection.peer.index)

    def on_closed(self, connection: Connection, reason: str) -> None:
        self.on_dial_failed(connection.peer, reason)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        self.why[peer.index] = reason
        self.awaited.discard(peer.index)
