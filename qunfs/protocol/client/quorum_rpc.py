"""Sending to a quorum and probing for one (Figure 3, ``c_quorum_rpc``; paper section 3.5, "quorum access strategy").

A phase asks the preferred servers first, others when replies are late or do not suffice, and asks silent servers again
for as long as it lasts: nobody is dropped for good.  Its judge decides when the replies are enough.  Replicas that
agree send the same bytes but for their MACs: a phase keeps replies by those bytes, which are read and judged once.
"""

import math
from abc import ABCMeta, abstractmethod
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

from qunfs.protocol.client.lateness import Lateness
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.messages import BODY_HEADER, Reply
from qunfs.protocol.model.parsing import (
    number_untrusted,
    parse_reply_body_untrusted,
    pending_vectors,
    reply_head_untrusted,
)
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of

PROBE_MIN_S: Final = 0.05
"""No probe before this: a busy scheduler delays replies by tens of milliseconds."""
PROBE_MAX_S: Final = 1.0
RESEND_MIN_S: Final = 0.5
RESEND_MAX_S: Final = 4.0
SETTLE_MIN_S: Final = 0.01
"""When a quorum's replies settle nothing, others have so long to reply, or half as long as those took."""
_HASTY_MAX: Final = 7
"""Doublings of SETTLE_MIN_S: to a little more than PROBE_MAX_S."""
SLOW_FOR_S: Final = 2.0
"""How long a server is asked last that missed a probe deadline, or too often replied much later than others."""
SLOW_TIMES: Final = 8.0
"""Much later: so many times as late, and by SETTLE_MIN_S at least."""
_PROBE_ROUND_TRIPS: Final = 8
"""Further servers are asked when a reply takes this many usual round trips."""
_FIRST_ROUND_TRIP_S: Final = 0.002
"""The estimate before anything has been measured."""
_SMOOTHING: Final = 16
"""The estimate is a moving average over about this many round trips."""
_BODY: Final = BODY_HEADER.size
_NUMBER_MAX: Final = 0xFFFFFFFF
"""Request numbers have 32 bits on the wire."""


class MatchingReplies:
    """The replies of one phase that are the same bytes up to the vectors of MACs."""

    __slots__ = ("head", "length", "noted", "reply", "servers", "vectors")

    def __init__(self, head: bytes, reply: Reply, length: int) -> None:
        self.head: Final = head
        """The whole reply but the vectors."""
        self.reply: Final = reply
        """What it says; a history that comes with a vector has a stand-in for it."""
        self.length: Final = length
        """That of a whole reply, vectors included."""
        self.vectors: Final[dict[int, bytes]] = {}
        """By server; those of servers that have since replied otherwise stay."""
        self.servers = 0
        self.noted = 0
        """Those of the servers that the phase has noted."""


class Phase(metaclass=ABCMeta):
    """One round trip to a quorum: a subclass says what is asked and when the replies are enough."""

    __slots__ = (
        "alike", "asked", "began", "everyone", "expected", "is_for_one", "name", "number", "objects", "order",
        "probe_at", "renewed", "replied", "replies", "resend_at", "resend_wait", "sent", "sent_again", "settle_at",
        "sufficient", "usual_s", "wanted",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        order: Sequence[int],
        objects: tuple[tuple[int, ...], ...],
        expected: tuple[ReplicaHistory, ...] = (),
        everyone: bool = False,
    ) -> None:
        self.name, self.order, self.objects, self.expected = name, order, objects, expected
        self.everyone: Final = everyone
        """Ask all servers at once: some that are asked may say that they have accepted what they later deny."""
        self.is_for_one = False
        """Whether it is a question to one server, which is not counted with what others say."""
        self.alike: list[MatchingReplies] = []
        self.replied = self.replies = 0
        """The bitmap of the servers that have replied, and how many they are."""
        self.renewed = False
        """Whether the MACs that it began with have become invalid."""
        self.asked: dict[int, float] = {}
        self.sent = self.sent_again = 0
        """The bitmaps of the servers that were ever sent the request, and more than once."""
        self.number = self.wanted = self.sufficient = 0
        self.began = self.probe_at = self.resend_at = 0.0
        self.settle_at = math.inf
        self.resend_wait = RESEND_MIN_S
        self.usual_s = 0.0
        """What it took others to reply."""

    @abstractmethod
    def message(self, server: int) -> bytes:
        """The request for a server."""

    def patience_s(self) -> float:
        """How long after its beginning the final judgement waits for the silent, even if they are known to be slow."""
        return 0.0

    def put_off(self) -> int:
        """The servers that have replied that they cannot answer now, and are to be asked again."""
        return 0

    @abstractmethod
    def note(self, alike: MatchingReplies, servers: int) -> None:
        """Take notice of what some servers have just replied; comes before the judgement."""

    @abstractmethod
    def judge(self, final: bool) -> Any:
        """The outcome, or None to go on; ``final`` says that nobody else is likely to reply soon."""

    def take_untrusted(self, server: int, payload: bytes, servers: int) -> None:
        """Keep a server's reply, in place of any earlier one of its.  Raises MalformedMessage."""
        for matching in self.alike:
            if payload.startswith(matching.head):
                break
        else:
            kind, _, end = reply_head_untrusted(payload)
            reply = parse_reply_body_untrusted(kind, payload[_BODY:end], self.objects, self.expected)
            matching = MatchingReplies(payload[:end], reply, end + pending_vectors(reply) * servers * MAC_BYTES)
        if len(payload) != matching.length:
            raise MalformedMessage("more or fewer vectors of MACs than histories")
        bit = 1 << server
        if self.replied & bit:
            self._forget(server)
        else:
            self.replied |= bit
            self.replies += 1
        matching.vectors[server] = payload[len(matching.head) :]
        if not matching.servers:
            self.alike.append(matching)
        matching.servers |= bit

    def begin_anew(self) -> None:
        """What has been replied is of no use any more: everybody can be asked again."""
        self.renewed = True
        self.asked.clear()
        self.alike.clear()
        self.replied = self.replies = 0
        self.settle_at = math.inf

    def _forget(self, server: int) -> None:
        for matching in self.alike:
            matching.servers &= ~(1 << server)
            matching.noted &= ~(1 << server)
        self.alike = [matching for matching in self.alike if matching.servers]

    def note_new(self) -> None:
        """Have :meth:`note` see what it has not seen."""
        for matching in self.alike:
            if matching.servers != matching.noted:
                self.note(matching, matching.servers & ~matching.noted)
                matching.noted = matching.servers


class QuorumRpc:
    """All phases of a client.  ``outgoing`` is drained by the driver; ``finished`` gets (phase, outcome)."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums = quorums
        self._phases: dict[int, Phase] = {}
        self._next_number = 1
        self.reachable: set[int] = set()
        """The servers whose word counts; not to be changed from outside."""
        self.here: set[int] = set()
        """Those with a connection."""
        self._slow: dict[int, float] = {}
        """Servers that have been late and have not replied in time since, and until when they are asked last."""
        self._silent: set[int] = set()
        """Those that have said nothing at all since."""
        self._missed: dict[int, float] = {}
        """When each of these was sent the request whose probe deadline it missed first, plus what it is forgiven."""
        self._lateness = Lateness()
        self._unexcused: dict[int, float] = {}
        """Until when servers that have used up their allowance are asked last, whatever else they answer in time."""
        self.silent_again: list[int] = []
        """Servers that were late, had their time, and were late again with nothing said in between."""
        self._round_trip = _FIRST_ROUND_TRIP_S
        self._ended_without: set[int] = set()
        """Servers that had not replied when a phase was judged for good."""
        self._hasty = 0
        """How often one of those replied after all; each time doubles the wait before a final judgement."""
        self.outgoing: list[tuple[int, bytes]] = []
        self.finished: list[tuple[Phase, Any]] = []
        self.counters: defaultdict[str, int] = defaultdict(int)

    # ---- the driver's side

    def called(self, server: int, now: float) -> None:
        """There is a connection to a server."""
        self.here.add(server)
        for phase in [phase for phase in self._phases.values() if phase.is_for_one]:
            self._ask(phase, now)

    def is_for_one(self, payload: bytes) -> bool:
        """Whether a payload is the reply to a question that was for its sender alone."""
        phase = self._phases.get(number_untrusted(payload))
        return phase is not None and phase.is_for_one

    def connected(self, server: int, now: float) -> None:
        """A server can be reached: ask it what is still open."""
        self.reachable.add(server)
        for phase in list(self._phases.values()):
            if server in phase.asked and not phase.replied >> server & 1:
                self._send(phase, [server], now)
            else:
                self._ask(phase, now)

    def disconnected(self, server: int, now: float) -> None:
        """A server cannot be reached: ask others instead."""
        self.reachable.discard(server)
        for phase in list(self._phases.values()):
            if server in phase.asked and not phase.replied >> server & 1:
                self._ask(phase, now)
                self._judge(phase, now)

    def begin_anew(self, apart: int, now: float) -> None:
        """Some server lives another life, or has other keys: nobody takes the MACs that all have issued so far.

        Those that know of other lives are as good as out of reach.
        """
        self.reachable -= set(servers_of(apart))
        phases = list(self._phases.values())
        self._phases.clear()
        for phase in phases:
            phase.begin_anew()
            self._number(phase)  # what was said before may still come
        for phase in phases:
            self._ask(phase, now)

    def silent(self, now: float) -> list[int]:
        """The servers that cannot be reached or have been late with a reply and still are."""
        return [s for s in range(self._quorums.n) if s not in self.reachable or self._slow.get(s, 0.0) > now]

    def next_tick(self) -> float | None:
        """When :meth:`tick` has something to do next."""
        soonest = math.inf
        for phase in self._phases.values():
            soonest = min(soonest, phase.probe_at, phase.resend_at, phase.settle_at)
        return None if soonest == math.inf else soonest

    # ---- phases

    def start(self, phase: Phase, now: float) -> None:
        """Begin a phase."""
        self._number(phase)
        phase.began, phase.resend_at = now, now + phase.resend_wait
        phase.sufficient = self._quorums.q if self._quorums.q < len(phase.order) else len(phase.order)
        phase.wanted = len(phase.order) if phase.everyone else phase.sufficient
        self.counters["round_trips"] += 1
        self._ask(phase, now)

    def _number(self, phase: Phase) -> None:
        phase.number, self._next_number = self._next_number, self._next_number % _NUMBER_MAX + 1
        self._phases[phase.number] = phase

    def cancel(self, phase: Phase) -> None:
        """End a phase without an outcome."""
        self._phases.pop(phase.number, None)

    def _ask(self, phase: Phase, now: float) -> None:
        """Ask further servers until as many as wanted, and a quorum, are asked and may still reply, or have."""
        reachable = self.here if phase.is_for_one else self.reachable
        more: Sequence[int] = ()
        hopeful = prompt = 0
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
        if not more and now < phase.probe_at:
            return  # connections that come and go must not postpone the probe
        patience = max(_PROBE_ROUND_TRIPS * self._round_trip, 2 * self._settling_s())
        if patience < PROBE_MIN_S:
            patience = PROBE_MIN_S
        phase.probe_at = now + (patience if patience < PROBE_MAX_S else PROBE_MAX_S)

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
            self.outgoing.append((server, phase.message(server)))

    def tick(self, now: float) -> None:
        """Probe and resend what is due."""
        for phase in list(self._phases.values()):
            if now >= phase.probe_at:
                self._probe(phase, now)
            if now >= phase.settle_at and phase.number in self._phases:
                self._judge(phase, now)
            if now >= phase.resend_at and phase.number in self._phases:
                self._resend(phase, now)

    def _probe(self, phase: Phase, now: float) -> None:
        late = [s for s in phase.asked if not phase.replied >> s & 1 and s in self.reachable]
        for server in late:
            if server in self._silent and self._slow.get(server, now + 1.0) <= now:
                self.silent_again.append(server)
            if server not in self._silent:
                self._missed[server] = phase.asked[server]
            self._silent.add(server)
            self._slow[server] = now + SLOW_FOR_S
        self.counters["probes"] += 1
        phase.wanted = min(self._quorums.n, phase.wanted + max(1, len(late)))
        self._ask(phase, now)
        self._judge(phase, now)

    def _resend(self, phase: Phase, now: float) -> None:
        phase.resend_wait = min(RESEND_MAX_S, 2 * phase.resend_wait)
        phase.resend_at = now + phase.resend_wait
        self.counters["resends"] += 1
        open_ = ~phase.replied | phase.put_off()
        self._send(phase, [s for s in phase.asked if open_ >> s & 1 and s in self.reachable], now)

    def _settling_s(self) -> float:
        """How long others have to reply when a quorum's replies settle nothing; more where some are far away."""
        return min(PROBE_MAX_S, SETTLE_MIN_S * (1 << self._hasty))

    def _final(self, phase: Phase, now: float) -> bool:
        """Whether all who can be reached have been asked and have replied, or were late and have said nothing since."""
        for server in self.reachable:
            if server not in phase.asked:
                return False
            if phase.replied >> server & 1:
                continue
            if self._slow.get(server, 0.0) <= now or (self._hasty and server not in self._silent):
                return False
        return True

    def _judge(self, phase: Phase, now: float) -> None:
        replies = phase.replies
        if (replies < phase.sufficient and replies < len(phase.asked)) or phase.number not in self._phases:
            return
        phase.note_new()
        outcome = phase.judge(False)
        if outcome is None and (now >= phase.settle_at or self._final(phase, now)):
            until = phase.began + phase.patience_s()
            if now < until and mask_of(list(self.reachable)) & ~phase.replied:
                phase.settle_at = until
                return
            phase.settle_at = math.inf
            outcome = phase.judge(True)
            if outcome is not None:
                self._ended_without.update(server for server in phase.asked if not phase.replied >> server & 1)
        elif outcome is not None and self._hasty and phase.replies <= phase.sufficient:
            self._hasty -= 1
        if outcome is not None:
            del self._phases[phase.number]
            self.finished.append((phase, outcome))
            return
        if phase.everyone:
            self._limit_wait(phase, now)
        if all(phase.replied >> s & 1 or s not in self.reachable for s in phase.asked):
            self._ask_one_more(phase, now)

    def _limit_wait(self, phase: Phase, now: float) -> None:
        """Once a quorum has replied, the rest get a deadline: a silent liar must not use up the client's turn."""
        if phase.settle_at == math.inf and self._quorums.contains_quorum(phase.replied):
            phase.settle_at = now + max(self._settling_s(), (now - max(phase.asked.values())) / 2)

    def _ask_one_more(self, phase: Phase, now: float) -> None:
        """All replies are in and settle nothing.  If only servers known to be slow are left, do not wait for them."""
        phase.wanted = min(self._quorums.n, max(phase.wanted, phase.replies) + 1)
        asked = len(phase.asked)
        if asked < self._quorums.n:
            self._ask(phase, now)
            if len(phase.asked) > asked and self._final(phase, now):
                self._judge(phase, now)

    def receive(self, server: int, payload: bytes, now: float) -> None:
        """Take a server's payload in, unless nobody waits for it any more.

        Raises MalformedMessage; the driver then closes the connection.
        """
        if self._silent and server in self._silent:
            self._speaks_again(server, now)
        phase = self._phases.get(number_untrusted(payload))
        asked_at = None if phase is None else phase.asked.get(server)
        if phase is None or asked_at is None:
            reply_head_untrusted(payload)
            if server in self._ended_without:
                self._ended_without.discard(server)
                self._hasty = min(_HASTY_MAX, self._hasty + 1)
            return
        replies = phase.replies
        phase.take_untrusted(server, payload, self._quorums.n)
        if phase.replies > replies and not phase.is_for_one:
            self._note_time(phase, server, now - asked_at, now)
        if phase.replies >= phase.sufficient or phase.replies >= len(phase.asked):
            self._judge(phase, now)

    def _speaks_again(self, server: int, now: float) -> None:
        """After a short pause it has its place in the preferred quorums back at once."""
        self._forgive_common_silence(now)
        self._silent.discard(server)
        missed = self._missed.pop(server)
        if self._lateness.is_excused(server, now - missed, now):
            self._slow.pop(server, None)
        else:
            self._unexcused[server] = missed + SLOW_FOR_S

    def _forgive_common_silence(self, now: float) -> None:
        """While a repairable set is silent, every quorum waits for a server that is no liar (constraint 4)."""
        if not self._quorums.contains_repairable(mask_of(list(self._silent))):
            return
        together_s = now - max(self._missed.values())
        for server in self._silent:
            self._missed[server] += together_s

    def _note_time(self, phase: Phase, server: int, taken: float, now: float) -> None:
        """Update the estimate of a round trip, or mark the server as slow.

        The usual time is that of reply number q - b, which b liars cannot delay.
        """
        if self._slow:
            self._slow.pop(server, None)
        usual = phase.sufficient - self._quorums.b
        if phase.replies == usual:
            phase.usual_s = taken
            self._round_trip += (taken - self._round_trip) / _SMOOTHING
        elif phase.replies > usual and taken > SLOW_TIMES * phase.usual_s and taken > phase.usual_s + SETTLE_MIN_S:
            late_s = taken - phase.usual_s
            if not self._lateness.is_excused(server, late_s, now):
                self._slow[server] = self._unexcused[server] = now + SLOW_FOR_S
