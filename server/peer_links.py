"""A replica's connections to the other replicas.

The replica stays connected to every peer even when idle, because only a connection reveals a network failure.  A
connection that the peer opened is used too, so a link works as long as either side can connect to the other.
"""

import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from qunfs.net.connection import Connection

log = logging.getLogger("qunfs.server")

QUEUED_FOR_PEER_MAX: Final = 4096
"""Maximum number of messages queued while connecting to a peer.  A dropped fetch is retried at other peers."""
CALL_EVERY_S: Final = 0.5
"""Minimum time between connection attempts to a peer for which no message is queued."""
BROKEN_AFTER_S: Final = 1.0
"""Time without a connection before a link counts as broken.  A quick reconnect, as after a key change, does not."""
FIRST_CALLS_S: Final = 5.0
"""Time allowed for the first connection, since all servers may be starting at once, perhaps on one machine."""


@dataclass(slots=True)
class _Link:
    """The connections and queued messages for one peer."""

    broken_at: float
    """Time from which the link counts as broken if it has no connection."""
    connections: list[Connection] = field(default_factory=list)
    """Open connections to the peer.  Messages are sent on the first."""
    queued: list[bytes] = field(default_factory=list)
    is_calling: bool = False
    """True while a connection attempt is pending."""
    call_at: float = 0.0
    """Earliest time for the next connection attempt, unless a message is queued."""
    why: str = "no answer"
    """Reason why the last connection attempt failed or the last connection closed."""
    is_logged: bool = False
    """True once the log has said that the peer is unreachable."""


class PeerLinks:
    """The connections from one replica to all its peers.

    ``dial(server)`` starts a connection attempt.  The caller reports the result through :meth:`connected` or
    :meth:`failed`.
    """

    def __init__(
        self, others: Iterable[int], dial: Callable[[int], None], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._dial = dial
        self._clock = clock
        self._links = {server: _Link(clock() + FIRST_CALLS_S) for server in others}

    def send(self, server: int, payload: bytes) -> None:
        """Send a message now, or queue it until the peer is connected.  It is dropped if connecting fails."""
        link = self._links[server]
        if link.connections:
            link.connections[0].send(payload)
            return
        if len(link.queued) < QUEUED_FOR_PEER_MAX:
            link.queued.append(payload)
        self._call(server)

    def keep_up(self) -> None:
        """Reconnect to the peers that have no connection, and log each unreachable peer once."""
        now = self._clock()
        for server, link in self._links.items():
            if not link.connections and now >= link.call_at:
                self._call(server)
        for server, why in self.unreached().items():
            if not self._links[server].is_logged:
                self._links[server].is_logged = True
                log.info("cannot reach server %d: %s", server, why.removeprefix(f"server {server} at "))

    def unreached(self) -> dict[int, str]:
        """Return a map from each unreachable peer to the reason."""
        now = self._clock()
        return {s: link.why for s, link in self._links.items() if not link.connections and link.broken_at <= now}

    def connected(self, connection: Connection) -> None:
        """Register a new outgoing or incoming connection to a peer, and send the queued messages."""
        link = self._links.get(connection.peer.index)
        if link is None:  # The caller used this server's own keys.
            return
        link.connections.append(connection)
        link.is_calling = False
        if link.is_logged:
            link.is_logged = False
            log.info("can reach %s again", connection.peer)
        for payload in link.queued:
            connection.send(payload)
        link.queued.clear()

    def closed(self, connection: Connection, reason: str) -> bool:
        """Remove a closed connection.  Return whether it was the one used for sending, so that messages may be lost."""
        link = self._links.get(connection.peer.index)
        if link is None:
            return False
        was_used = link.connections[0] is connection
        link.connections.remove(connection)
        if not link.connections:
            link.broken_at = self._clock() + BROKEN_AFTER_S
            link.why = reason
            self.keep_up()
        return was_used

    def failed(self, server: int, reason: str) -> bool:
        """Handle a failed connection attempt.  Return whether the peer has no other connection."""
        link = self._links[server]
        link.is_calling = False
        link.why = reason
        link.queued.clear()
        return not link.connections

    def _call(self, server: int) -> None:
        link = self._links[server]
        if not link.is_calling:
            link.is_calling = True
            link.call_at = self._clock() + CALL_EVERY_S
            self._dial(server)
