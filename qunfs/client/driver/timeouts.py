"""Timeouts that tell slow servers and links from silent ones.

A caller wraps its requests in ``move_on_if_stalled``.  Each client that it uses has a ``LinkMonitor``, which finds that
timeout through a context variable, and extends it while the servers are slow.  A timeout is extended only if several
servers are slow, so that lying servers cannot extend it.

* A timeout bounds one request, and restarts when that succeeds.  A job times only its oldest operation.
* It follows the (t+1)-th slowest server: it lasts several of that server's TCP round trips, and several times as long
  as a recent reply of it.  The kernel of a stopped server acknowledges packets at once, and a dead host has no round
  trip, so neither adds time.
* It restarts while long messages are moving to or from more than b servers.  A wait for one server restarts only if
  that is among them.
* When all servers do the same work, the last t may take several times as long as the others.

``status`` has one timeout for the handshake and one for the reply.  A far server may borrow from the second to finish
the handshake, but the sum stays the same.
"""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from qunfs.net.reactor import Reactor
from qunfs.net.tcp import Traffic
from qunfs.protocol.model.in_flight import usual_time
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

if TYPE_CHECKING:
    import trio

ROUND_TRIPS: Final = 10
"""Network round trips that a request may always take.  They cover a handshake, or an update with a repair."""
_SLOWER_MAX: Final = 3
"""How many times as long as the others a server may always take."""
_SAMPLE_S: Final = 0.2
_KEPT_S: Final = 60.0
"""How long a measurement of a server's speed counts."""


@dataclass(eq=False, slots=True)
class _Timeout:
    scope: trio.CancelScope
    seconds: float
    server: int | None
    since: float
    """The time from which the timeout counts.  Progress moves it forward."""
    clock: Callable[[], float]

    def allow(self, seconds: float) -> None:
        """Extend the deadline to at least ``seconds`` after ``since``.  A timeout of 0 is never extended."""
        if self.seconds:
            self.scope.deadline = max(self.scope.deadline, self.since + max(self.seconds, seconds))


_current: Final[ContextVar[tuple[_Timeout, set[LinkMonitor]] | None]] = ContextVar("timeout", default=None)


@contextmanager
def move_on_if_stalled(seconds: float, server: int | None = None) -> Iterator[trio.CancelScope]:
    """Like ``trio.move_on_after``, but bound each request that the block makes through any client, not their sum.

    The timeout is longer while servers are generally slow.  ``server`` names the only server that the block waits for.
    Each successful request restarts the timeout, so the caller must not let one server decide how many requests the
    block makes.  If such blocks are nested, requests restart only the innermost timeout.
    """
    import trio  # Servers use the rest of this module, and start faster without trio.

    with trio.move_on_after(seconds) as scope:
        timeout = _Timeout(scope, seconds, server, trio.current_time(), trio.current_time)
        monitors = set[LinkMonitor]()
        token = _current.set((timeout, monitors))
        try:
            yield scope
        finally:
            _current.reset(token)
            for monitor in monitors:
                monitor.timeouts.discard(timeout)


class LinkMonitor:
    """A measure of how slow a client's servers and links are at present, which extends that client's timeouts."""

    def __init__(self) -> None:
        self._allowed_s = 0.0
        """Time that any request may take, because more servers than can be faulty are about that slow."""
        self._busy_at = -math.inf
        """Time at which long messages were last moving to or from more servers than can lie."""
        self.heard: Final[set[int]] = set()
        """The servers that have sent a whole message since the last sample."""
        self.timeouts: set[_Timeout] = set()
        self._needs: dict[tuple[int, str], tuple[float, float]] = {}
        """Map from a server and a kind of measurement to the time that it justifies, and when it was taken."""
        self._traffic: Mapping[int, Traffic] = {}
        self._sampled = -math.inf

    def watch(self, *, restart: bool = False) -> bool:
        """Adapt the calling task's timeout to this client, and return whether it has one."""
        if (current := _current.get()) is not None:
            timeout, monitors = current
            monitors.add(self)
            self.timeouts.add(timeout)
            if restart:
                timeout.since = timeout.clock()
            timeout.allow(self._allowed_s)
        return current is not None

    def left_s(self, since: float, seconds: float) -> float:
        """Return how long to wait before the next sample, which is not positive once a wait has timed out."""
        return min(_SAMPLE_S, max(since, self._busy_at) + max(seconds, self._allowed_s) - time.monotonic())

    def round_trip_s(self, server: int) -> float:
        """Return a server's TCP round trip at the last sample, or 0.  A liar can raise its own."""
        return self._traffic.get(server, Traffic()).round_trip_s

    def forget(self) -> None:
        """Discard the measurements, because other servers have replaced these."""
        self._needs = {}
        self._traffic = {}

    def replied(self, server: int, asked: float, now: float) -> None:
        """Record how long a server took to reply to a request that was meant for it alone."""
        self._needs[server, "reply"] = _SLOWER_MAX * (now - asked), now

    def sample(self, reactor: Reactor, quorums: QuorumSystem, now: float) -> None:
        """Measure the links, unless that was just done, and extend the timeouts."""
        if now < self._sampled + _SAMPLE_S:
            return
        before = self._traffic
        self._traffic = reactor.traffic()
        self._sampled = now
        for server, traffic in self._traffic.items():
            if traffic.round_trip_s:
                self._needs[server, "tcp"] = ROUND_TRIPS * traffic.round_trip_s, now
        allowed: dict[int, float] = {}
        for (server, _), (needed_s, at) in self._needs.items():
            if now - at < _KEPT_S:
                allowed[server] = max(allowed.get(server, 0.0), needed_s)
        self._allowed_s = usual_time(quorums, allowed)
        moving = [server for server, old in before.items() if self._is_moving(server, old)]
        self.heard.clear()
        if is_busy := quorums.exceeds_malevolent(mask_of(moving)):
            self._busy_at = now
        for timeout in self.timeouts:
            if is_busy and timeout.server in (None, *moving):
                timeout.since = timeout.clock()
            timeout.allow(self._allowed_s)

    def _is_moving(self, server: int, old: Traffic) -> bool:
        """Return whether a long message to or from a server has advanced since the last sample without ending.

        Short messages, such as polls and retries, end at once, and so never count as progress.
        """
        new = self._traffic.get(server, old)
        is_receiving = new.received > old.received and server not in self.heard
        return is_receiving or old.acknowledged < new.acknowledged < old.written
