"""Send requests to a quorum and collect replies (Figure 3, ``c_quorum_rpc``; section 3.5, "quorum access strategy").

A *phase* is one round trip to a quorum.  The ``Phase`` object supplies the message, and judges whether the replies so
far are enough.  ``QuorumRpc`` decides whom to ask, and for how long to wait.

Asking all servers every time would be simple, but would give up the protocol's scalability.  So a phase asks only a
*preferred quorum*, which depends on the object.  Switching to other servers is expensive, because a substitute must
first fetch the versions that it has missed.  Yet up to t servers may be down, and a lying one can choose its delays.
Each phase therefore has three timers:

    timer        expires                                           effect
    probe_at     after some eight round-trip times                 missing servers count as slow, and more are asked
    settle_at    soon after a quorum's inconclusive replies, if    the phase is judged without the rest
                 all servers were asked at once
    resend_at    after half a second, then ever later              the request is resent where it was dropped

A phase whose replies are all in but inconclusive asks one more server.  It never gives up on a server, and has no
timeout, so it ends whenever a quorum is working.  The exception is a *held* phase (``held_s``), to which servers reply
only when something happens.  Its delays count against nobody, and it ends with False at its deadline.

Lateness is remembered between phases, or every one of them would wait for the same dead server:

* A server that has missed a probe deadline is *silent* until it sends something, and *slow* for two seconds.  Slow
  servers are asked last, and a phase does not wait for them.
* A short pause, such as for a checkpoint, is *excused*, and the server gets its rank back as soon as it replies.  Each
  server has a budget for that (:mod:`.delay_budget`).  Once it is spent, prompt replies no longer restore the rank, or
  a liar could delay all requests but one.
* A pause that too many servers share for any quorum to avoid it is charged to none of them.
* A server that is always slower than the others is *far*, and is left out of preferred quorums (:mod:`.distances`).

Fixed timeouts alone would fail on a slow link, where every reply is late and each further request adds to the
congestion.  So a server is late only in comparison with others, by a measure that liars cannot raise.  A request is
sent again only when it is known not to be in transit (``model/in_flight.py``).
"""

import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, Final

from qunfs.protocol.client.delay_budget import DelayBudget
from qunfs.protocol.client.distances import Distances
from qunfs.protocol.client.phase import Phase
from qunfs.protocol.model.in_flight import PING_OBJECT, InFlight
from qunfs.protocol.model.messages import Query, QueryItem
from qunfs.protocol.model.parsing import (
    number_untrusted,
    reply_head_untrusted,
)
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of, servers_of
from qunfs.protocol.model.recent_cache import RecentCache

PROBE_MIN_S: Final = 0.05
"""Minimum wait before contacting further servers.  A busy scheduler delays replies by tens of milliseconds."""
PROBE_MAX_S: Final = 1.0
RESEND_MAX_S: Final = 4.0
SETTLE_MIN_S: Final = 0.01
"""Minimum wait for the remaining servers when a quorum's replies are inconclusive.

The wait is half the time that the quorum took, if that is longer.
"""
_WAIT_DOUBLINGS_MAX: Final = 7
"""Maximum number of doublings of SETTLE_MIN_S, which takes it just past PROBE_MAX_S."""
SLOW_FOR_S: Final = 2.0
"""How long a server is contacted last after it misses a probe deadline or is too often much slower than others."""
SLOW_TIMES: Final = 8.0
"""Factor over the usual reply time at which a reply is slow.  It must also be over SETTLE_MIN_S later."""
_PROBE_ROUND_TRIPS: Final = 8
"""Number of typical round-trip times after which further servers are contacted."""
_FIRST_ROUND_TRIP_S: Final = 0.002
"""Estimate of the round-trip time before the first measurement."""
_SMOOTHING: Final = 16
"""Approximate number of round trips in the moving average of the round-trip time."""
_NUMBER_MAX: Final = 0xFFFFFFFF
"""Request numbers have 32 bits on the wire."""
_PINGS_KEPT: Final = 256
_PING: Final = Query((QueryItem((PING_OBJECT,), (b"",)),))


class QuorumRpc:
    """The scheduler of a client's round trips to quorums (*phases*): it sends, times out and resends requests.

    The I/O layer drains ``outgoing``.  Each completed phase is appended to ``finished`` as (phase, outcome).
    """

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums = quorums
        self._phases: dict[int, Phase] = {}
        self._next_number = 1
        self.reachable: set[int] = set()
        """The servers whose replies count towards quorums.  Callers must not modify this set."""
        self.here: set[int] = set()
        """The servers that are connected, whether or not their replies count."""
        self._slow: dict[int, float] = {}
        """Map from a late server to the time until which it is contacted last.  A timely reply removes it."""
        self._silent: set[int] = set()
        """The servers that missed a reply deadline and have sent nothing since."""
        self._missed: dict[int, float] = {}
        """Map from a silent server to the send time of the first request that it missed, plus any excused time."""
        self._outage = (0.0, 0.0)
        """Start and end of the last time in which more servers were silent than can be faulty."""
        self._lateness = DelayBudget()
        self._in_flight = InFlight(quorums)
        self._pings: RecentCache[int, bool] = RecentCache(_PINGS_KEPT)
        self.distances = Distances(quorums.t)
        self._timed: list[Phase | None] = [None] * quorums.n
        """The phase that is being timed at each server.  Its reply counts even after the phase has ended."""
        self._unexcused: dict[int, float] = {}
        """Map from a server that has used up its delay allowance to the time until which it is contacted last.

        Timely replies do not shorten this period.
        """
        self.silent_again: list[int] = []
        """Servers that missed a deadline again after their SLOW_FOR_S period, and sent nothing in between."""
        self._round_trip = _FIRST_ROUND_TRIP_S
        """Moving average of the round-trip time."""
        self._last_trip = _FIRST_ROUND_TRIP_S
        self._ended_without: set[int] = set()
        """Servers that had not replied when a round trip gave up waiting for them."""
        self._wait_doublings = 0
        """Number of doublings of the wait for a round trip's last servers.  Replies that come too late raise it."""
        self.on_change: Callable[[tuple[int, ...], int], None] | None = None
        """Called with the objects and the number of each request that may change objects, before it is sent."""
        self.outgoing: list[tuple[int, bytes]] = []
        self.finished: list[tuple[Phase, Any]] = []
        self.counters: defaultdict[str, int] = defaultdict(int)

    # ---- interface for the I/O layer

    def connection_opened(self, server: int, now: float) -> None:
        """Handle a new connection to a server, and send the pending single-server requests."""
        self.here.add(server)
        self._in_flight.closed(server)
        for phase in [phase for phase in self._phases.values() if phase.is_for_one]:
            self._ask(phase, now)

    def is_for_one(self, payload: bytes) -> bool:
        """Return whether a payload is the reply to a single-server request."""
        phase = self._phases.get(number_untrusted(payload))
        return phase is not None and phase.is_for_one

    def connected(self, server: int, now: float) -> None:
        """Mark a server as reachable, and send it the pending requests that need it."""
        self.reachable.add(server)
        for phase in list(self._phases.values()):
            if server in phase.asked and not phase.replied >> server & 1:
                self._send(phase, [server], now)
            else:
                self._ask(phase, now)

    def disconnected(self, server: int, now: float) -> None:
        """Mark a server as unreachable, and send its pending requests to other servers."""
        self.reachable.discard(server)
        for phase in list(self._phases.values()):
            if server in phase.asked and not phase.replied >> server & 1:
                self._ask(phase, now)
                self._judge(phase, now)

    def begin_anew(self, apart: int, now: float) -> None:
        """Restart all phases, because a server's new incarnation or new keys invalidate all MACs issued so far.

        ``apart`` is the bitmap of the servers that report other incarnations.  They are treated as unreachable.
        """
        self.reachable -= set(servers_of(apart))
        phases = list(self._phases.values())
        self._phases.clear()
        for phase in phases:
            phase.begin_anew()
            self._number(phase)  # Use a new request number, since replies to the old one may still arrive.
        for phase in phases:
            self._ask(phase, now)

    def silent(self, now: float) -> list[int]:
        """Return the servers that are unreachable or currently marked as slow."""
        return [s for s in range(self._quorums.n) if s not in self.reachable or self._slow.get(s, 0.0) > now]

    def first_of(self, order: Sequence[int], now: float) -> int:
        """Return the server that a phase with this order asks first."""
        return min(order, key=lambda s: (s not in self.reachable, self._is_asked_last(s, now), s in self._silent))

    def without_outage(self, began: float) -> float:
        """Return the start of a wait, moved on by any time since then in which the servers stood still."""
        start, end = self._outage
        return began + max(0.0, end - max(start, began))

    def round_trip_s(self) -> float:
        """Return a high estimate of the round-trip time, which follows an increase at once."""
        return max(self._round_trip, self._last_trip)

    def next_tick(self) -> float | None:
        """Return the time at which :meth:`tick` must next be called, or None."""
        soonest = math.inf
        for phase in self._phases.values():
            soonest = min(min(soonest, phase.probe_at), min(phase.resend_at, phase.settle_at))  # mypyc inlines pairs.
        return None if math.isinf(soonest) else soonest

    # ---- phases

    def start(self, phase: Phase, now: float) -> None:
        """Start a phase and queue its first requests."""
        self._number(phase)
        phase.began = now
        phase.resend_at = now + phase.resend_wait
        phase.sufficient = self._quorums.q if self._quorums.q < len(phase.order) else len(phase.order)
        phase.wanted = len(phase.order) if phase.everyone else phase.sufficient
        if self.distances.far and phase.is_read:
            # Others may have written to the distant servers.  Their replies are awaited only if they are needed.
            phase.wanted = min(len(phase.order), phase.wanted + self._far_to_read(now))
        self.counters["round_trips"] += 1
        self._ask(phase, now)

    def _far_to_read(self, now: float) -> int:
        """Return the number of distant servers that keep up with their requests."""
        return len([server for server in self.distances.far if self._in_flight.age_s(server, now) < PROBE_MAX_S])

    @property
    def next_number(self) -> int:
        """The number that the next request will get."""
        return self._next_number

    def _new_number(self) -> int:
        number = self._next_number
        self._next_number = self._next_number % _NUMBER_MAX + 1
        return number

    def _number(self, phase: Phase) -> None:
        phase.number = self._new_number()
        if self.on_change is not None and phase.objects and not phase.is_read:
            self.on_change(phase.objects[0], phase.number)
        self._phases[phase.number] = phase

    def cancel(self, phase: Phase) -> None:
        """End a phase without an outcome."""
        self._phases.pop(phase.number, None)

    def _ask(self, phase: Phase, now: float) -> None:
        """Send the request to more servers until enough have replied or still may.

        Enough means ``phase.wanted`` servers, including a quorum that is not marked as slow.
        """
        reachable = self.here if phase.is_for_one else self.reachable
        more: Sequence[int] = ()
        hopeful = 0  # Number of asked servers that have replied or are reachable.
        prompt = 0  # Bitmap of those that have replied or are not marked as slow.
        for server in phase.asked:
            if phase.replied >> server & 1:
                hopeful += 1
                prompt |= 1 << server
            elif server in reachable:
                hopeful += 1
                if self._slow.get(server, 0.0) <= now:
                    prompt |= 1 << server
        if hopeful < phase.wanted or not self._quorums.contains_quorum(prompt):
            order = phase.order
            if phase.asked or len(reachable) < self._quorums.n:
                order = [s for s in order if s not in phase.asked and s in reachable]
            if self._slow or self._unexcused:
                order = sorted(order, key=lambda s: (self._is_asked_last(s, now), s in self._silent))
            more = self._quorums.to_ask(prompt, order, phase.wanted - hopeful)
            self._send(phase, more, now)
        if phase.held_s:
            phase.probe_at = phase.began + phase.held_s
            return
        if not more and now < phase.probe_at:
            return  # A flapping connection must not postpone asking further servers.
        wait_s = max(_PROBE_ROUND_TRIPS * self._round_trip, 2 * self._settling_s())
        if wait_s < PROBE_MIN_S:
            wait_s = PROBE_MIN_S
        elif wait_s > PROBE_MAX_S:
            wait_s = PROBE_MAX_S
        phase.probe_at = now + wait_s

    def _is_asked_last(self, server: int, now: float) -> bool:
        if self._unexcused.get(server, math.inf) <= now:
            del self._unexcused[server]
        return server in self._unexcused or self._slow.get(server, 0.0) > now

    def _send(self, phase: Phase, servers: Sequence[int], now: float) -> None:
        self.counters["requests"] += len(servers)
        for server in servers:
            phase.asked[server] = now
            phase.sent_again |= phase.sent & 1 << server
            phase.sent |= 1 << server
            phase.resend_to &= ~(1 << server)
            self.outgoing.append((server, phase.message(server)))
            if not phase.held_s:
                timed = self._timed[server]
                if not phase.is_for_one and (timed is None or not self._in_flight.has(server, timed.number)):
                    self._timed[server] = phase
                self._in_flight.sent(server, phase.number, now)

    def tick(self, now: float) -> None:
        """Contact further servers and resend requests where due, and evaluate round trips whose wait has ended."""
        for phase in list(self._phases.values()):
            if now >= phase.probe_at:
                self._probe(phase, now)
            if now >= phase.settle_at and phase.number in self._phases:
                self._judge(phase, now)
            if now >= phase.resend_at and phase.number in self._phases:
                self._resend(phase, now)

    def _probe(self, phase: Phase, now: float) -> None:
        """Mark the servers that missed the probe deadline as slow, and contact further servers."""
        if phase.held_s:
            self.cancel(phase)
            self.finished.append((phase, False))
            return
        late = [s for s in phase.asked if not phase.replied >> s & 1 and s in self.reachable]
        if self._silent.isdisjoint(late) and self._is_link_slow(phase, late, now):
            phase.probe_at = now + max(PROBE_MIN_S, (now - phase.began) / 8)
            return
        for server in late:
            # It counts as evidence only if others have replied, and the server's time as a slow one has run out.
            if phase.replies and server in self._silent and self._slow.get(server, math.inf) <= now:
                self.silent_again.append(server)
            if server not in self._silent:
                self._missed[server] = phase.asked[server]
            self._silent.add(server)
            self._slow[server] = now + SLOW_FOR_S
        self.counters["probes"] += 1
        phase.wanted = min(self._quorums.n, phase.wanted + max(1, len(late)))
        self._ask(phase, now)
        self._judge(phase, now)

    def _is_link_slow(self, phase: Phase, late: list[int], now: float) -> bool:
        """Return whether the missing replies are no later than a correct server's.  More requests would delay them."""
        silent_s = PROBE_MAX_S + 2 * self.round_trip_s()
        coming = [
            s for s in late if self._in_flight.has(s, phase.number) and self._in_flight.quiet_s(s, now) < silent_s
        ]
        allowed_s = math.inf
        if not phase.is_for_one:
            allowed_s = self._in_flight.allowed_s(phase.began, now, phase.is_large())
        return any(now - phase.asked[server] < allowed_s for server in coming)

    def _resend(self, phase: Phase, now: float) -> None:
        """Resend the request where it is not in transit, and ping the other servers to find out."""
        phase.resend_wait = min(RESEND_MAX_S, 2 * phase.resend_wait)
        phase.resend_at = now + phase.resend_wait
        phase.resend_to = mask_of(list(phase.asked))
        self._resend_dropped(phase, now)
        for server in servers_of(phase.resend_to):
            if self._in_flight.take_ping(server, now):
                number = self._new_number()
                self._pings.put(number, True)
                self._in_flight.sent(server, number, now)
                self.outgoing.append((server, _PING.pack(number)))

    def _resend_dropped(self, phase: Phase, now: float) -> None:
        """Resend the request to each server in ``resend_to`` that owes a reply, unless it may be in transit."""
        phase.resend_to &= (~phase.replied | phase.put_off()) & mask_of(list(self.reachable))
        dropped = [s for s in phase.asked if phase.resend_to >> s & 1 and not self._in_flight.has(s, phase.number)]
        if dropped:
            self.counters["resends"] += 1
            self._send(phase, dropped, now)

    def _settling_s(self) -> float:
        """Return how long to wait for the remaining servers when a quorum's replies are inconclusive.

        The wait grows when replies arrive too late, as those of distant servers do.
        """
        return min(PROBE_MAX_S, SETTLE_MIN_S * (1 << self._wait_doublings))

    def _expects_no_more(self, phase: Phase, now: float) -> bool:
        """Return whether every reachable server was contacted, and has replied or is too slow to wait for."""
        for server in self.reachable:
            if server not in phase.asked:
                return False
            if phase.replied >> server & 1:
                continue
            if self._slow.get(server, 0.0) <= now or (self._wait_doublings and server not in self._silent):
                return False
        return True

    def _awaited(self, phase: Phase, now: float) -> int:
        """Return the bitmap of the reachable servers whose replies the phase still expects."""
        limit_s = phase.gives_up_after_s()
        return mask_of([s for s in self.reachable if now - self._missed.get(s, now) < limit_s]) & ~phase.replied

    def _judge(self, phase: Phase, now: float) -> None:
        """Let a phase evaluate its replies.  End it if they suffice, and otherwise wait or ask another server."""
        replies = phase.replies
        is_early = replies < phase.sufficient and replies < len(phase.asked) and not phase.held_s
        if is_early or phase.number not in self._phases:
            return
        phase.note_new()
        outcome = phase.judge(False)
        if outcome is None and (now >= phase.settle_at or self._expects_no_more(phase, now)):
            # No more replies are expected soon.  Unless the phase wants to wait longer, it must do with these.
            until = phase.began + phase.timeout_s()
            if now < until and self._awaited(phase, now):
                phase.settle_at = until
                return
            phase.settle_at = math.inf
            outcome = phase.judge(True)
            if outcome is not None and not phase.held_s:
                self._ended_without.update(server for server in phase.asked if not phase.replied >> server & 1)
        elif outcome is not None and self._wait_doublings and phase.replies <= phase.sufficient:
            self._wait_doublings -= 1  # A quorum was enough, so the longer wait is no longer needed.
        if outcome is not None:
            del self._phases[phase.number]
            self.finished.append((phase, outcome))
            return
        if phase.everyone:
            self._limit_wait(phase, now)
        if all(phase.replied >> s & 1 or s not in self.reachable for s in phase.asked):
            self._ask_one_more(phase, now)

    def _limit_wait(self, phase: Phase, now: float) -> None:
        """Set a deadline for the other servers once a quorum has replied.

        A Byzantine server could otherwise stay silent until the client's time slice on a contended object is over.
        """
        if phase.settle_at == math.inf and self._quorums.contains_quorum(phase.replied):
            taken = self.round_trip_s() if phase.held_s else now - max(phase.asked.values())
            phase.settle_at = now + max(self._settling_s(), taken / 2)

    def _ask_one_more(self, phase: Phase, now: float) -> None:
        """Contact one more server, because all replies have arrived and are inconclusive.

        If only servers that are known to be slow remain, evaluate the phase without waiting for them.
        """
        phase.wanted = min(self._quorums.n, max(phase.wanted, phase.replies) + 1)
        asked = len(phase.asked)
        if asked < self._quorums.n:
            self._ask(phase, now)
            if len(phase.asked) > asked and self._expects_no_more(phase, now):
                self._judge(phase, now)

    def receive(self, server: int, payload: bytes, now: float) -> None:
        """Handle a reply from a server.  A reply to a phase that has ended only adjusts the timeouts.

        Raises MalformedMessage; the driver then closes the connection.
        """
        number = number_untrusted(payload)
        phase = self._phases.get(number)
        timed = self._timed[server]
        self._in_flight.answered(server, number, now)
        if phase is None and self._pings.get(number):  # It does not end a silence, or a liar would answer only pings.
            for waiting in self._phases.values():
                if waiting.resend_to >> server & 1:
                    self._resend_dropped(waiting, now)
            return
        if timed is not None and timed.number == number:
            self._timed[server] = None
            self.distances.record(server, timed.is_read, now - timed.asked.get(server, now), timed.near_s, now)
        if self._silent and server in self._silent:
            self._end_silence(server, now)
        asked_at = None if phase is None else phase.asked.get(server)
        if phase is None or asked_at is None:
            reply_head_untrusted(payload)  # The reply is not needed, but raise if it is malformed.
            if server in self._ended_without:
                self._ended_without.discard(server)
                self._wait_doublings = min(_WAIT_DOUBLINGS_MAX, self._wait_doublings + 1)
            return
        replies = phase.replies
        phase.take_untrusted(server, payload, self._quorums.n)
        if phase.held_s:
            phase.shorten_hold(now)
        elif phase.replies > replies and not phase.is_for_one:
            self._record_reply_time(phase, server, now - asked_at, now)
        if phase.replies >= phase.sufficient or phase.replies >= len(phase.asked) or phase.held_s:
            self._judge(phase, now)

    def _end_silence(self, server: int, now: float) -> None:
        """Handle a message from a server that was silent.  After a short pause it regains its usual rank at once."""
        # An outage has lasted from the time at which more servers were silent than can be faulty.
        last = completing(self._quorums.exceeds_faulty, sorted(self._silent, key=self._missed.__getitem__))
        if last is not None:
            start = self._missed[last]
            previous_start, previous_end = self._outage
            if start <= previous_end:
                start = min(start, previous_start)
            self._outage = start, now
        self._forgive_common_silence(now)
        self._silent.discard(server)
        missed = self._missed.pop(server)
        if self._lateness.is_excused(server, now - missed, now):
            self._slow.pop(server, None)
        else:
            self._unexcused[server] = missed + SLOW_FOR_S

    def _forgive_common_silence(self, now: float) -> None:
        """Excuse the time during which so many servers (a repairable set) were silent that no quorum avoided them.

        Every quorum then had to wait for a server that is not lying (the Q/U paper's constraint 4).
        """
        if not self._quorums.contains_repairable(mask_of(list(self._silent))):
            return
        together_s = now - max(self._missed.values())
        for server in self._silent:
            self._missed[server] += together_s

    def _record_reply_time(self, phase: Phase, server: int, taken: float, now: float) -> None:
        """Update the estimated round-trip time, or mark the server as slow.

        The typical time is that of reply number q - b, which b lying servers cannot delay.
        """
        if self._slow:
            self._slow.pop(server, None)
        if phase.replies == phase.sufficient - self._quorums.t:
            phase.near_s = taken
        usual = phase.sufficient - self._quorums.b
        if phase.replies == usual:
            phase.usual_s = self._last_trip = taken
            self._round_trip += (taken - self._round_trip) / _SMOOTHING
        elif phase.replies > usual and taken > SLOW_TIMES * phase.usual_s and taken > phase.usual_s + SETTLE_MIN_S:
            late_s = taken - phase.usual_s
            if not self._lateness.is_excused(server, late_s, now):
                self._slow[server] = self._unexcused[server] = now + SLOW_FOR_S
