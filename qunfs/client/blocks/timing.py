"""Compare the block servers' reply times, to tell a slow server from a slow link.

A time is *usual* if t+b+1 servers take that long, so faulty servers cannot raise it.  The client's usage queries serve
as pings.  If servers are on other machines, the client draws three conclusions:

* If the usual ping takes longer than on an idle link, the client's own link is full, and every server looks slow.  So a
  server gets more time, in proportion to the data that it delivers.  One that trickles either leaves the link idle, or
  loses this excuse as it falls far below an equal share.
* A get goes to the first preferred server that is not clearly farther away than another.
* Up to t servers whose transfers are consistently slower than all others are asked last, however near they seem.  Puts
  then use other servers, as during an outage, and the next scrub moves those copies back.

Other traffic, or an overloaded client, also delays pings.  While that lasts, a server that trickles can gain 64 times
that delay for each block.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Final

from qunfs.net.blocks import placing
from qunfs.net.blocks.messages import GET, PUT
from qunfs.protocol.client.distances import Distances, is_clearly_slower
from qunfs.protocol.model.quorum import QuorumSystem

_SAMPLES: Final = 3
"""A server's distance is the shortest of this many pings on an idle link."""
_NOISE_S: Final = 0.005
"""The extra ping time that is ignored as jitter, and not taken for queueing."""
_SIZE_STEP: Final = 32 << 10
"""Transfers are compared only with others of about the same size."""


class Timing:
    """The times of recent transfers, and of *pings*, which are the client's own usage queries."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self._t = quorums.t
        self._copies = placing.copies(quorums)
        self._idle_s: list[deque[float]] = [deque(maxlen=_SAMPLES) for _ in range(quorums.n)]
        self._ping_s = [0.0] * quorums.n
        self._pings: dict[int, tuple[float, bool]] = {}
        """Map from a server to the start of its unanswered ping, and whether the link was idle then."""
        self.distances_s: Final = [0.0] * quorums.n
        """Each server's round trip on an idle link."""
        self._transfers_s: defaultdict[tuple[int, int], dict[int, float]] = defaultdict(dict)
        """Map from a kind of request and a group of comparable transfers to each server's latest time."""
        self._slow = {kind: Distances(quorums.t) for kind in (GET, PUT)}

    def usual(self, times: Iterable[float]) -> float:
        """Return the time that is usual among the servers: the (t+b+1)-th longest, but never the very longest.

        At least one correct server takes that long, so faulty ones cannot raise it.
        """
        longest_first = sorted(times, reverse=True)
        ignored = max(1, self._copies - 1)
        return max(longest_first[ignored:], default=0.0)

    def pinged(self, server: int, is_idle: bool, now: float) -> None:
        """Record the start of a ping."""
        self._pings[server] = now, is_idle

    def echoed(self, server: int, now: float) -> bool:
        """Record the reply to a ping, and return whether the server's distance needs more samples."""
        began, was_idle = self._pings.pop(server, (now, False))
        samples = self._idle_s[server]
        self._ping_s[server] = now - began
        if was_idle or len(samples) < _SAMPLES:
            samples.append(now - began)
            self.distances_s[server] = min(samples)
        return len(samples) < _SAMPLES

    def idle_round_trip_s(self, server: int) -> float:
        """Return the time of a server's latest ping on an idle link."""
        return self._idle_s[server][-1] if self._idle_s[server] else 0.0

    def queueing_s(self, servers: Iterable[int], now: float) -> float:
        """Return how much longer pings take at present than on an idle link."""
        waits = {server: now - began for server, (began, _) in self._pings.items()}
        usual_s = self.usual(max(self._ping_s[s], waits.get(s, 0.0)) - self.distances_s[s] for s in servers)
        return max(0.0, usual_s - _NOISE_S)

    def transferred(self, server: int, kind: int, size: int, taken_s: float, now: float, is_first: bool = True) -> None:
        """Record how long a GET or PUT took.

        If the request was alone in its queue (``is_first``), ``taken_s`` counts from when it was sent.  Otherwise it
        counts from the previous reply.
        """
        group = size // _SIZE_STEP * 2 + int(is_first)  # Only transfers of one group are comparable.
        latest = self._transfers_s[kind, group]
        latest[server] = taken_s
        if len(latest) >= self._copies:
            usual_s = sorted(latest.values())[-1 - self._t]  # The slowest, apart from t that may be faulty.
            self._slow[kind].record(server, group, taken_s, usual_s, now)

    def ordered(self, kind: int, order: list[int]) -> list[int]:
        """Return a block's servers with the slow ones last, and for a GET with the nearest copy first."""
        if slow := self._slow[PUT].far:
            order = sorted(order, key=slow.__contains__)
        if kind == PUT:
            return order
        holders = order[: self._copies]
        slow = self._slow[GET].far
        distances = self.distances_s
        nearest_s = min((distances[s] for s in holders if s not in slow), default=0.0)
        # Servers that are about as near as the nearest keep their order, so that the load stays spread.
        holders.sort(key=lambda s: (s in slow, distances[s] if is_clearly_slower(distances[s], nearest_s) else 0.0))
        return holders + order[self._copies :]
