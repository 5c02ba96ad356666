"""Check whether the new servers of a resize accept clients yet, for a client that has lost the old ones."""

import time
from contextlib import closing
from itertools import cycle
from secrets import randbelow
from typing import Final

from qunfs.client.driver.timeouts import LinkMonitor
from qunfs.cluster import Cluster
from qunfs.net.connection import Connection
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from qunfs.protocol.model.quorum import mask_of

_ANSWER_S: Final = 2.0


class ResizeProbe:
    """A probe that connects to the new replicas of a resize to see whether they admit this client.

    Handshakes are costly, so each check first tries one replica.  If that refuses, the others are not tried.
    """

    def __init__(self, new: Cluster, name: str) -> None:
        self.cluster = new
        self._name = name
        first = randbelow(new.n)
        self._server_cycle = cycle([*range(first, new.n), *range(first)])
        self._awaited: set[int] = set()
        self._admitting: list[int] = []

    def is_open(self) -> bool:
        """Return whether more new servers admit the client than may be Byzantine.  Blocks, and may raise LocalError."""
        self._admitting = []
        with closing(Reactor(self, self.cluster.client_tls(self._name), self.cluster.peers)) as reactor:
            self._connect(reactor, {next(self._server_cycle)})
            if (self._admitting or self._awaited) and not self._is_proven():
                self._connect(reactor, set(range(self.cluster.n)).difference(self._admitting, self._awaited))
        return self._is_proven()

    def _is_proven(self) -> bool:
        return self.cluster.quorums.exceeds_malevolent(mask_of(self._admitting))

    def _connect(self, reactor: Reactor, servers: set[int]) -> None:
        self._awaited = set(servers)
        began = time.monotonic()
        links = LinkMonitor()
        for server in servers:
            address = self.cluster.servers[server]
            reactor.dial(Peer("server", server), address.host, address.port, self.cluster.local_directory(server))
        while self._awaited and not self._is_proven():
            left_s = links.left_s(began, _ANSWER_S)
            if left_s <= 0:
                break
            reactor.poll(left_s)
            links.sample(reactor, self.cluster.quorums, time.monotonic())

    def on_connected(self, connection: Connection) -> None:
        self._admitting.append(connection.peer.index)
        self._awaited.discard(connection.peer.index)

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Ignore messages, since a completed handshake is all that matters."""

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Ignore the close, since the server has already admitted the client."""

    def on_dial_failed(self, peer: Peer, reason: str) -> None:  # noqa: ARG002 - part of the reactor's interface
        self._awaited.discard(peer.index)
