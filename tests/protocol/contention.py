"""Clients that fight for an object over a simulated network, and replicas whose clocks are apart."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from random import Random
from typing import Final

import msgpack

from qunfs.objects import REGISTRY
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request, RequestRefused, setup
from qunfs.protocol.model.history import ZERO_HISTORY, Kind, ObjectHistorySet
from qunfs.protocol.model.messages import (
    HEADER,
    AskTurns,
    ClockReply,
    Enqueue,
    JointEnqueue,
    Status,
    Type,
    UpdateReply,
)
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, threshold
from qunfs.protocol.replica.contention_queue import HOLD_MAX_S, LIMITED_HOLD_MAX_S
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.support.harness import Harness, Process

FOUGHT_FOR: Final = 6000
ELSEWHERE: Final = 6600
RIVAL: Final = 50
"""Clients from this number on are malevolent."""

_NOBODY: Final = Credentials(65534, 65534)
_NOTHING: Final[bytes] = msgpack.packb(None)
_TICK_S: Final = 0.05


class ContentionHarness(Harness):
    """Replicas, the network, and what time it is; ``clocks`` says by how much the replicas' wall clocks are wrong.

    Malevolent servers show each asker the earliest or the latest clock of a correct one, and put all clients off.
    """

    def __init__(
        self,
        clocks: Sequence[float] = (),
        round_trip: float = 0.002,
        quorums: QuorumSystem | None = None,
        liars: Collection[int] = (),
        seed: int = 1,
        uses_queue: bool = True,
    ) -> None:
        super().__init__(quorums or threshold(1), REGISTRY, clients=range(1, 120))
        self.uses_queue = uses_queue
        self.chance = Random(seed)
        self.round_trip = round_trip
        self.liars = liars
        self.skews = dict(enumerate(clocks))
        self.exchanged = 0
        """Messages between servers."""
        self.clock.after(_TICK_S, self._tick)

    def run(self, seconds: float) -> None:
        """Let so much time pass."""
        end = self.clock.now + seconds
        while self.clock.now < end:
            self.clock.step()

    def carry(self, server: int, origin: Origin, payload: bytes, haste: float = 1.0) -> None:
        """Have a payload arrive at a server, after a tenth of the usual time if ``haste`` is 10."""
        self.exchanged += origin.is_server
        self.carry_in(self.delay() / haste, server, origin, payload)

    def common_clocks(self) -> list[float]:
        """Those of the correct replicas, less the time that it is."""
        return [
            replica._common_clock.read(self.clock.now, self.wall_ns_of(server)) - self.clock.wall_ns() / 1e9
            for server, replica in self.replicas.items()
            if server not in self.liars
        ]

    def delay(self) -> float:
        return self.round_trip / 2 * (0.8 + 0.4 * self.chance.random())

    def wall_ns_of(self, server: int) -> int:
        return self.clock.wall_ns(self.skews.get(server, 0.0))

    def arrive(self, server: int, origin: Origin, payload: bytes) -> None:
        reply = self._lie(origin, payload) if server in self.liars else None
        if reply is not None:
            self.dispatch(server, [Send(origin, -1, reply)])
        else:
            super().arrive(server, origin, payload)

    def _lie(self, origin: Origin, payload: bytes) -> bytes | None:
        kind, number = HEADER.unpack_from(payload)
        if kind == Type.CLOCK:
            off = (min, max)[origin.principal % 2](self.common_clocks())
            return ClockReply(int((self.clock.wall_ns(off)) / 1e3)).pack(number)
        if kind == Type.UPDATE:
            return UpdateReply(Status.BUSY, answer=b"9" * 9).pack(number)
        return None

    def _tick(self) -> None:
        for server, replica in self.replicas.items():
            if replica.busy():
                self.dispatch(server, self.tick(server))
        self.clock.after(_TICK_S, self._tick)


class Visitor(Process):
    """A correct client whose messages take as long as all others at a site."""

    def __init__(self, site: ContentionHarness, number: int, link: int = 1) -> None:
        self.site = site
        self.number = number
        identity = Identity(number, bytes((number,)) * 15 + bytes((number ^ (link - 1),)))
        client = site.new_client(identity, Random(number + 1000 * (link - 1)))
        if not site.uses_queue:
            client.stay_out_of_queue()
        super().__init__(site, client, Origin(False, number, link))

    @property
    def reply_s(self) -> float:
        return self.site.delay()

    def send(self, server: int, payload: bytes) -> None:
        self.site.carry(server, self.origin, payload)


class Worker(Visitor):
    """A correct client that increments a counter again and again."""

    def __init__(self, site: ContentionHarness, number: int, obj: int = FOUGHT_FOR, link: int = 1) -> None:
        super().__init__(site, number, link)
        self.obj = obj
        self.done = 0
        self.longest = 0.0
        self._since = 0.0
        self._due = 0.0
        self._next()

    def waited(self) -> float:
        """The longest that an increment took, the present one included."""
        return max(self.longest, self.site.now - self._since)

    def _next(self) -> None:
        self._since = self.now()
        self.submit(self._since)
        self.go_on()

    def submit(self, now: float) -> None:
        self.client.submit_update(Call("counter.increment", ((self.obj, "counter"),), _NOTHING, _NOBODY, self.obj), now)

    def completed(self, done: Completion) -> None:
        super().completed(done)
        self.done += 1
        self.longest = self.waited()
        self.site.clock.after(0.0, self._next)

    def set_timer(self, due: float) -> None:
        now = self.site.now
        if due < self._due or self._due <= now:
            self._due = max(due, now)
            self.site.clock.after(due - now, self._tick)

    def _tick(self) -> None:
        self._due = 0.0
        self.client.tick(self.site.now)
        self.go_on()


class Rival:
    """A malevolent client: it knows at once what all servers have, and its messages take a tenth of the time."""

    def __init__(self, site: ContentionHarness, number: int, strategy: str, obj: int = FOUGHT_FOR) -> None:
        self.site = site
        self.number = RIVAL + number
        self.obj = obj
        self._act = getattr(self, strategy)
        self._sent = 0
        self._due: dict[int, float] = {}
        site.clock.after(0.05 + 0.01 * site.chance.random(), self._go_on)

    # ---- strategies

    def barriers(self) -> None:
        """One after the other."""
        if not self._send(Kind.BARRIER, self._view()):
            self._send(Kind.BARRIER, self._view(stale=True))

    def split_barriers(self) -> None:
        """A different one at each half of the servers, so that no quorum allows a copy."""
        n = self.site.quorums.n
        view = self._view(stale=True)
        other = ObjectHistorySet.of(self.obj, {s: self.site.history(s, self.obj) for s in range(n)}, view.mask)
        self._send(Kind.BARRIER, view, range(n // 2))
        self._send(Kind.BARRIER, other, range(n // 2, n))

    def unfinished(self) -> None:
        """Barriers, and copies and METHODs that only some servers get."""
        to = self.site.chance.sample(range(self.site.quorums.n), self.site.chance.randrange(1, self.site.quorums.n))
        if not (self._send(Kind.COPY, self._view(), to) or self._send(Kind.METHOD, self._view(), to)):
            self.barriers()

    def here_and_there(self) -> None:
        """A barrier at one or two servers at a time, which wait for their turn; others hear of nobody."""
        self._send(Kind.BARRIER, self._view(stale=True), self.site.chance.sample(range(self.site.quorums.n), 2))

    def methods(self) -> None:
        """As a correct client, but faster."""
        if not (self._send(Kind.METHOD, self._view()) or self._send(Kind.COPY, self._view())):
            self.barriers()

    def losing(self) -> None:
        """METHODs that no server can take, for the sake of a turn that comes to nothing."""
        view = ObjectHistorySet(self.obj, ((ZERO_HISTORY, (1 << self.site.quorums.q) - 1),))
        self._ask((self.obj,))
        self._send(Kind.METHOD, view)

    def everywhere(self) -> None:
        """Turns asked for on hundreds of objects, barriers on two."""
        first = self.site.chance.randrange(1, 5_000)
        self._ask(tuple(range(first, first + 8)))
        self.obj = self.site.chance.choice((FOUGHT_FOR, ELSEWHERE))
        self._ask((FOUGHT_FOR, ELSEWHERE))
        self.barriers()

    def forged_tickets(self) -> None:
        """The lowest ticket, again and again."""
        self._join(range(self.site.quorums.n))

    def last_tickets(self) -> None:
        """The highest ticket, which holds nobody up but makes everybody queue."""
        self._join(range(self.site.quorums.n), ticket=(1 << 64) - 1)

    def stepping_aside(self, hold_s: float = HOLD_MAX_S - 0.02, apart_s: float = 0.0) -> None:
        """Leave the front just before the time there is up, and join again."""
        for server in range(self.site.quorums.n):
            if self._is_due(server, hold_s, server * apart_s):
                self._join([server], leave=True)

    def staggered(self) -> None:
        """Step aside at each server at another time."""
        self.stepping_aside(0.12, 0.02)

    def read_only(self) -> None:
        self.site.rights[self.number] = replace(self.site.rights[1], read_write=False)
        self.stepping_aside(LIMITED_HOLD_MAX_S - 0.02)

    def confined(self) -> None:
        self.site.rights[self.number] = replace(self.site.rights[1], volume=ELSEWHERE)
        self.stepping_aside(LIMITED_HOLD_MAX_S - 0.02)

    def many_connections(self) -> None:
        """Step aside on one of 30 connections after the other, most of which have not been called."""
        self._sent += 1
        self._join(range(self.site.quorums.n), leave=True, link=1 + self._sent % 30)

    def just_in_time(self) -> None:
        """Stay first, and step aside so soon after a waiter has come that it asks for no turns."""
        if self._has_held_up(0.9):
            self._join(range(self.site.quorums.n), leave=True)

    def slow_updates(self) -> None:
        """Stay first for as long as clients allow for an update, and then send one."""
        if self._has_held_up(1.9):
            self.methods()
            self.site.clock.after(self.site.round_trip / 10, self.forged_tickets)

    def late_updates(self) -> None:
        """Send an update just before the time at the front is up, so that replicas do not count it as wasted."""
        if self._has_held_up(0.8 * HOLD_MAX_S / self.site.round_trip):
            self.methods()
            self.site.clock.after(self.site.round_trip / 10, self.forged_tickets)

    def failing_offers(self) -> None:
        """Wait on eight connections, with offers that make a shared record fail."""
        for link in range(1, 9):
            self._sent += 1
            session = bytes((self.number,)) * 16
            called = ((self.obj,), ("other",), "counter.increment", PROTOCOL, _NOTHING, _NOBODY)
            offer = Operation(*called, self.site.clock.wall_ns(), self.obj, session, self._sent)
            payload = JointEnqueue(Enqueue((self.obj,), (1 << 64) - 1, 1, 60_000), (), offer).pack(1)
            for server in range(self.site.quorums.n):
                self.site.carry_in(self.site.round_trip / 20, server, Origin(False, self.number, link), payload)

    # ---- means

    def _is_due(self, key: int, every_s: float, first_s: float = 0.0) -> bool:
        is_due = self.site.now >= self._due.setdefault(key, self.site.now + first_s)
        self._due[key] += every_s * is_due
        return is_due

    def _has_held_up(self, trips: float) -> bool:
        """Whether another client has waited behind this one for so many round trips.  It joins if it has no place."""
        queue = self.site.replicas[1]._contention.queue
        if all(waiter.client != self.number for waiter in queue._waiters):
            self.forged_tickets()
        if len(queue._waiters) < 2 or self.obj not in queue.fronts or queue.fronts[self.obj].client != self.number:
            self._due.clear()
            return False
        return self._is_due(0, 1.0, (trips - 0.5) * self.site.round_trip)

    def _join(self, to: Sequence[int], ticket: int = 0, leave: bool = False, link: int = 1) -> None:
        for server in to:
            for hold_ms in (0, 60_000) if leave else (60_000,):
                payload = Enqueue((self.obj,), ticket, 1, hold_ms).pack(1)
                self.site.carry_in(self.site.round_trip / 20, server, Origin(False, self.number, link), payload)

    def _go_on(self) -> None:
        self._act()
        self.site.clock.after(self.site.round_trip / 2 * (0.5 + self.site.chance.random()), self._go_on)

    def _view(self, stale: bool = False) -> ObjectHistorySet:
        """The latest histories; ``stale``: one of them as if that server knew of nothing, which calls for a barrier."""
        n = self.site.quorums.n
        q = self.site.quorums.q
        order = sorted(range(n), key=lambda server: self.site.history(server, self.obj).latest.lt, reverse=True)[:q]
        shown = {server: self.site.history(server, self.obj) for server in order}
        if stale:
            shown[order[-1]] = ZERO_HISTORY
        return ObjectHistorySet.of(self.obj, shown, mask_of(sorted(order)))

    def _ask(self, objects: tuple[int, ...]) -> None:
        for server in range(self.site.quorums.n):
            self.site.carry(server, Origin(False, self.number, 1), AskTurns(objects, True).pack(0), haste=10)

    def _send(self, kind: Kind, view: ObjectHistorySet, to: Sequence[int] = ()) -> bool:
        """Whether the view justifies such a request."""
        self._sent += 1
        session = bytes((self.number,)) * 16
        operation = None
        if kind is Kind.METHOD:
            ids = (self.obj,)
            wall_ns = self.site.clock.wall_ns()
            method = "counter.increment"
            operation = Operation(
                ids, ("counter",), method, PROTOCOL, _NOTHING, _NOBODY, wall_ns, self.obj, session, self._sent
            )
        request = Request(kind, self.number, session, operation, (view,))
        try:
            setup(self.site.quorums, request)
        except RequestRefused:
            return False
        for server in to or range(self.site.quorums.n):
            payload = self.site.signed(request, server, self._sent)
            self.site.carry(server, Origin(False, self.number, 1), payload, haste=10)
        return True
