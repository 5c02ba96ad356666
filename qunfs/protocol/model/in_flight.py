"""Track which requests are still on their way.

A connection delivers in order.  So a request or its reply may be in transit until a later request has been answered,
and repeating it earlier would only fill the link.  If there is no later request, the sender makes a tiny one, a *ping*.
A liar can cause repeats only to itself.

On a slow link every reply is late, so a server counts as late only in comparison with the (t+1)-th slowest.  Faulty
servers cannot raise that time above a correct one's.  Until a server is late by this measure, it is not replaced and no
fetch from it is abandoned.  Clients use this for their requests, and replicas when they fetch, rebuild or reap.

A long answer is requested from one server at a time, and from all only when t+1 have been late or one has lied.  There
is then no equal transfer to compare with, so the waits shortly before it count too.  Without any, a slow link looks
like a silent server, and carries the answer up to t+1 times.
"""

import math
from collections.abc import Mapping
from typing import Final

from qunfs.protocol.model.quorum import QuorumSystem, completing

PING_OBJECT: Final = 1
"""The object that pings ask about.  It need not exist."""
_PING_EVERY_S: Final = 0.25
_SLOWER_MAX: Final = 2
"""A server is late once it takes this many times as long as a correct one."""
_EARLIER_MAX_S: Final = 1.0
"""Limit on the waits from before a large transfer that count for it.  Longer ones were probably spent in a queue."""
_WAITS_KEPT: Final = 64
_SILENT_S: Final = 30.0
"""Silence after which a server's wait no longer excuses others, so that waiting ends even if too many servers hang."""
_REQUESTS_MAX: Final = 4096


def usual_time(quorums: QuorumSystem, times: Mapping[int, float]) -> float:
    """Return the longest time that more servers than can be faulty have taken or exceeded, or 0.

    ``times`` is indexed by server.  Some correct server took at least that long, so faulty ones cannot inflate it.
    """
    server = completing(quorums.exceeds_faulty, sorted(times, key=lambda one: -times[one]))
    return 0.0 if server is None else times[server]


class _Wait:
    """The end and the length of a wait for a reply.

    This is a class because mypyc stores float attributes unboxed, whereas a tuple in a list needs an object for each.
    """

    __slots__ = ("ended", "length_s")

    def __init__(self, ended: float, length_s: float) -> None:
        self.ended = ended
        self.length_s = length_s


class _Link:
    """The open requests to one server, and its recent waits."""

    def __init__(self) -> None:
        self.sent: dict[int, float] = {}
        """Map from request number to send time, oldest first."""
        self.waits: list[_Wait] = []
        """Each wait that was longer than all later ones, oldest first."""
        self.quiet_from = 0.0
        """Time of the last reply, or of the first request that was sent while none was open, whichever is later."""
        self.pinged_at = -math.inf

    def age_s(self, now: float) -> float:
        return now - next(iter(self.sent.values()), now)

    def wait_s(self, since: float, now: float, is_large: bool) -> float:
        """Return the longest wait for this server since ``since``, including the present one."""
        longest_s = self.age_s(now) if now < self.quiet_from + _SILENT_S else 0.0
        for wait in self.waits:
            if wait.ended >= since:
                return max(longest_s, wait.length_s)
            if is_large and wait.ended >= since - _SILENT_S:
                longest_s = max(longest_s, min(wait.length_s, _EARLIER_MAX_S))
        return longest_s


class InFlight:
    """One sender's requests that may still be in transit."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums = quorums
        self._links = [_Link() for _ in range(quorums.n)]

    def sent(self, server: int, number: int, now: float) -> None:
        """Record a request."""
        link = self._links[server]
        if not link.sent:
            link.quiet_from = now
        elif len(link.sent) >= _REQUESTS_MAX:
            del link.sent[next(iter(link.sent))]
        link.sent[number] = now

    def answered(self, server: int, number: int, now: float) -> None:
        """Record a reply.  The server has then answered, deferred or dropped all earlier requests."""
        link = self._links[server]
        sent_at = link.sent.get(number)
        if sent_at is None:
            return
        if len(link.sent) == 1:
            link.sent.clear()
        else:
            while number in link.sent:
                del link.sent[next(iter(link.sent))]
        link.quiet_from = now
        # Only maximums are ever needed, so this wait replaces the earlier ones that were no longer.
        waits = link.waits
        wait = _Wait(now, now - sent_at)
        if waits and waits[-1].length_s <= wait.length_s:
            while len(waits) > 1 and waits[-2].length_s <= wait.length_s:
                waits.pop()
            waits[-1] = wait
            return
        if len(waits) >= _WAITS_KEPT:
            del waits[_WAITS_KEPT // 2]
        waits.append(wait)

    def closed(self, server: int) -> None:
        """Forget the requests on a connection that has closed."""
        self._links[server].sent.clear()

    def has(self, server: int, number: int) -> bool:
        """Return whether a request or its reply may still be in transit."""
        return number in self._links[server].sent

    def age_s(self, server: int, now: float) -> float:
        """Return the age of the oldest request to a server that may be in transit, or 0."""
        return self._links[server].age_s(now)

    def quiet_s(self, server: int, now: float) -> float:
        """Return how long a server has had open requests without answering any."""
        link = self._links[server]
        return now - link.quiet_from if link.sent else 0.0

    def take_ping(self, server: int, now: float) -> bool:
        """Return whether to ping a server now.  The interval grows with its wait."""
        link = self._links[server]
        if now < link.pinged_at + max(_PING_EVERY_S, min(_SILENT_S, self.quiet_s(server, now)) / 8):
            return False
        link.pinged_at = now
        return True

    def allowed_s(self, since: float, now: float, is_large: bool = False) -> float:
        """Return how long a reply may take, judging by a wait that more servers share than can be faulty.

        Only waits that ended after ``since`` count, or that are still going on.  ``is_large`` means that one server
        sends a long answer and the others only digests.  Their waits are then no fair comparison, so waits from before
        ``since`` count too.
        """
        waits = {server: link.wait_s(since, now, is_large) for server, link in enumerate(self._links)}
        return _SLOWER_MAX * usual_time(self._quorums, waits)
