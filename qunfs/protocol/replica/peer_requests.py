"""A request that one server sends to its peers and retries until they reply."""

from collections.abc import Iterable
from typing import Final

from qunfs.protocol.model.in_flight import PING_OBJECT, InFlight
from qunfs.protocol.model.messages import HistoryQuery, StartupQuery, StatusQuery

NUMBER_MAX: Final = 0xFFFFFFFF
"""Highest request number that a message can carry."""
PEER_REQUESTS: Final = 1 << 31
"""Upper bound on the request numbers of a :class:`PeerRequest`.  Tombstone reaping uses the numbers from here up."""
ASK_AGAIN_S: Final = 0.25
"""Time to wait for a peer's reply before the request is resent."""


class PeerRequest:
    """Tracker of which peers were sent the current request, and when.  Replies to earlier requests do not count.

    For requests with large replies, pass ``in_flight``, and report each reply to it.  A request is then not resent
    while its reply may still be on its way.  The peer is pinged instead, to find out whether the request was dropped.
    """

    def __init__(self, in_flight: InFlight | None = None) -> None:
        self._in_flight = in_flight
        self._number = self._last_number = 0
        self._asked: dict[int, float] = {}

    @property
    def has_begun(self) -> bool:
        """True once the current request has been sent to any peer."""
        return len(self._asked) > 0

    def begin_anew(self) -> None:
        """Start a new request, so that replies to the previous one are ignored."""
        self._number = self._new_number()
        self._asked.clear()

    def _new_number(self) -> int:
        self._last_number = (self._last_number + 1) % PEER_REQUESTS
        return self._last_number

    def ask(
        self,
        question: StartupQuery | HistoryQuery | StatusQuery,
        servers: Iterable[int],
        now: float,
        timeout_s: float = ASK_AGAIN_S,
    ) -> list[tuple[int, bytes]]:
        """Return the (server, payload) pairs to send, skipping servers asked within the last ``timeout_s``."""
        sends = []
        in_flight = self._in_flight
        for server in [server for server in servers if self._asked.get(server, -timeout_s) + timeout_s <= now]:
            if in_flight is None or server not in self._asked or not in_flight.has(server, self._number):
                request = question
                number = self._number
                self._asked[server] = now
            elif in_flight.take_ping(server, now):
                request = HistoryQuery(0, 1, (PING_OBJECT,))
                number = self._new_number()
            else:
                continue
            sends.append((server, request.pack(number)))
            if in_flight is not None:
                in_flight.sent(server, number, now)
        return sends

    def expects(self, server: int, number: int) -> bool:
        """Return whether a server's reply with this number answers the current request."""
        return number == self._number and server in self._asked

    def forget(self, server: int) -> None:
        """Forget that a server was sent the request, so that it is asked again.  Use this when its reply is invalid."""
        self._asked.pop(server, None)
