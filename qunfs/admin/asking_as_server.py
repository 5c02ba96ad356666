"""This module asks the other replicas for their status with a server's keys, since a server's machine need not have a
client's.
"""

import time
from contextlib import closing, suppress
from typing import Any, Final

from qunfs.admin.cluster_status import ClusterStatus
from qunfs.cluster import Cluster
from qunfs.net.connection import Connection
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import StatusQuery, StatusReply
from qunfs.protocol.model.parsing import parse_reply_untrusted

ANSWER_SECONDS_MAX: Final = 3.0


def status_of_others(loaded: Cluster, server: int) -> ClusterStatus:
    """Raises LocalError when the server's keys cannot be used."""
    calls, until = _Calls(loaded.n, server), time.monotonic() + ANSWER_SECONDS_MAX
    with closing(Reactor(calls, loaded.server_tls(server), loaded.peers)) as reactor:
        for other in sorted(calls.awaited):
            address = loaded.servers[other]
            reactor.dial(Peer("server", other), address.host, address.port, loaded.local_directory(other))
        while calls.awaited and (left_s := until - time.monotonic()) > 0:
            reactor.poll(left_s)
    return ClusterStatus(loaded, calls.answers)


class _Calls:
    """This puts one question to each replica.

    It ignores their questions, which they repeat when the real server runs.
    """

    def __init__(self, n: int, server: int) -> None:
        self.answers: list[dict[str, Any] | None] = [None] * n
        self.awaited = set(range(n)) - {server}

    def on_connected(self, connection: Connection) -> None:
        connection.send(StatusQuery().pack(1))

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        for connection, payload in batch:
            with suppress(MalformedMessage):
                if isinstance(reply := parse_reply_untrusted(payload)[1], StatusReply):
                    self.answers[connection.peer.index] = reply.values
                    self.awaited.discard(connection.peer.index)

    def on_closed(self, connection: Connection, reason: str) -> None:
        self.on_dial_failed(connection.peer, reason)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:  # noqa: ARG002 - the reactor's names
        self.awaited.discard(peer.index)
