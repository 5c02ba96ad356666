"""A replica's links to the other servers.

It keeps a connection to each, needed or not, because only a connection shows when the way is cut.  One that the other
server has made does as well: so a link works as long as either can call the other.
"""

import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from qunfs.net.connection import Connection

log = logging.getLogger("qunfs.server")

QUEUED_FOR_PEER_MAX: Final = 4096
"""Messages to a peer that is being dialled; the sync jobs behind them ask others when it does not answer."""
CALL_EVERY_S: Final = 0.5
"""The least time between two calls to a server for which nothing waits."""
BROKEN_AFTER_S: Final = 1.0
"""A connection that is made anew sooner, as after a change of keys, is no broken link."""
FIRST_CALLS_S: Final = 5.0
"""The same at the start, when all call each other at once, perhaps on one machine."""


@dataclass(slots=True)
class _Link:
    broken_at: float
    """From when on it counts as broken if it has no connection."""
    connections: list[Connection] = field(default_factory=list)
    """The first one is used."""
    queued: list[bytes] = field(default_factory=list)
    is_calling: bool = False
    call_at: float = 0.0
    why: str = "no answer"
    """How the last call or connection has ended."""
    is_logged: bool = False


class Links:
    """``dial`` calls a server; :meth:`connected` or :meth:`failed` is to follow."""

    def __init__(
        self, others: Iterable[int], dial: Callable[[int], None], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._dial, self._clock = dial, clock
        self._links = {server: _Link(clock() + FIRST_CALLS_S) for server in others}

    def send(self, server: int, payload: bytes) -> None:
        """Send now, or when the server has been reached; it is dropped if the call fails."""
        link = self._links[server]
        if link.connections:
            link.connections[0].send(payload)
            return
        if len(link.queued) < QUEUED_FOR_PEER_MAX:
            link.queued.append(payload)
        self._call(server)

    def keep_up(self) -> None:
        """Call those to whom there is no connection, and tell the log of them once."""
        now = self._clock()
        for server, link in self._links.items():
            if not link.connections and now >= link.call_at:
                self._call(server)
        for server, why in self.unreached().items():
            if not self._links[server].is_logged:
                self._links[server].is_logged = True
                log.info("cannot reach server %d: %s", server, why.removeprefix(f"server {server} at "))

    def unreached(self) -> dict[int, str]:
        """The servers that are out of reach, and why."""
        now = self._clock()
        return {s: link.why for s, link in self._links.items() if not link.connections and link.broken_at <= now}

    def connected(self, connection: Connection) -> None:
        """A server has been reached, or has called."""
        link = self._links.get(connection.peer.index)
        if link is None:  # it has this server's own keys
            return
        link.connections.append(connection)
        link.is_calling = False
        if link.is_logged:
            link.is_logged = False
            log.info("reaches %s again", connection.peer)
        for payload in link.queued:
            connection.send(payload)
        link.queued.clear()

    def closed(self, connection: Connection, reason: str) -> bool:
        """A connection to a server is over; whether something that was sent may be lost with it."""
        link = self._links.get(connection.peer.index)
        if link is None:
            return False
        was_used = link.connections[0] is connection
        link.connections.remove(connection)
        if not link.connections:
            link.broken_at, link.why = self._clock() + BROKEN_AFTER_S, reason
            self.keep_up()
        return was_used

    def failed(self, server: int, reason: str) -> bool:
        """A call came to nothing; whether the server is out of reach."""
        link = self._links[server]
        link.is_calling, link.why = False, reason
        link.queued.clear()
        return not link.connections

    def _call(self, server: int) -> None:
        link = self._links[server]
        if not link.is_calling:
            link.is_calling, link.call_at = True, self._clock() + CALL_EVERY_S
            self._dial(server)
