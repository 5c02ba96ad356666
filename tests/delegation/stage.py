"""Six real replicas and some clients on a simulated clock, where nothing goes wrong unless a test says so."""

from collections.abc import Callable
from functools import partial
from random import Random

import msgpack

from qunfs.delegation.backlog import Backlog
from qunfs.delegation.holder import Holder, Mode
from qunfs.nfs.calls import Reply, parse_answer
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.lease import CHECK, LeaseState
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import Call
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.delegation.calls import DIR, FILE, SERVERS, create, mkdir, on_lease, stat, vain
from tests.simulation.clock import WALL_ORIGIN_NS, Clock
from tests.simulation.memory_journal import MemoryJournal

QUORUMS = threshold(1, None)
RIGHTS = Rights(True, Squash.NONE, (1000, 1999), (1000, 1999))


class Stage:
    """The replicas.  Clients 1 to 3 may act for the users 1000 to 1999."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.actors: list[Actor] = []
        genesis, rights = genesis_rows(1000, 1000, 0o777, WALL_ORIGIN_NS), dict.fromkeys((1, 2, 3), RIGHTS)
        self.replicas = []
        for server in range(SERVERS):
            keys = {other: bytes(sorted((server, other))) * 16 for other in range(SERVERS)}
            store = VersionStore(MemoryRows(), genesis, DEFAULT_LIMITS)
            self.replicas.append(Replica(server, QUORUMS, Authenticator(server, keys), REGISTRY, store, rights))
        self.other = Actor(self, 2)
        """A client that takes no leases."""

    def holder(self, mode: Mode = Mode.WRITE_THROUGH) -> "Actor":
        """Client 1 with a lease, under which it has made DIR and, as "file" in that, FILE."""
        actor = Actor(self, 1, mode)
        actor.get_busy()
        assert actor.do(mkdir(ROOT, b"dir", DIR)).ok
        assert actor.do(create(DIR, b"file", FILE)).ok
        actor.flush()
        return actor

    def deliver(self, server: int, origin: Origin, payload: bytes) -> None:
        replica = self.replicas[server]
        sends = replica.step(origin, payload, self.clock.now, self.clock.wall_ns())
        replica.store.commit()
        for send in sends:
            if send.origin is None or send.origin.is_server:
                peer = send.server if send.origin is None else send.origin.principal
                self.clock.after(0.0001, partial(self.deliver, peer, Origin(True, server, -1 - server), send.payload))
            else:
                actor = self.actors[send.origin.link]
                self.clock.after(actor.reply_s, partial(actor.receive, server, send.payload))

    def until(self, is_so: Callable[[], object], seconds: float = 30.0) -> None:
        end = self.clock.now + seconds
        while not is_so():
            assert self.clock.step(), "nothing happens any more"
            assert self.clock.now <= end, "it takes too long"

    def wait(self, seconds: float) -> None:
        over: list[bool] = []
        self.clock.after(seconds, lambda: over.append(True))
        self.until(lambda: over, seconds + 1)

    def set_room(self, room: Room) -> None:
        for server, replica in enumerate(self.replicas):
            replica.room = room
            for actor in self.actors:
                actor.client._context.shortage.told(server, room is not Room.ENOUGH)

    def state_of(self, lease: bytes) -> LeaseState:
        (answer,) = self.other.end(self.other.begin(on_lease(CHECK, lease))).result
        return LeaseState(msgpack.unpackb(answer.value)[1])


class Actor:
    """A client process."""

    def __init__(self, stage: Stage, index: int, mode: Mode = Mode.NONE, journal: MemoryJournal | None = None) -> None:
        self._stage, self._origin = stage, Origin(False, index, len(stage.actors))
        chance = Random(len(stage.actors))
        stage.actors.append(self)
        self.journal = journal or MemoryJournal()
        self.log: list[str] = []
        self.client = Holder(Identity(index, chance.randbytes(16)), QUORUMS, REGISTRY, chance.random)
        backlog = Backlog(self.journal, self.journal.records)
        self.client.delegate(mode, b"tag", backlog, chance.randbytes(16), self.log.append)
        self.counters = self.client.counters
        self.request_s = self.reply_s = 0.0005
        self.slept_s = self.skew_s = 0.0
        """What its monotonic clock has missed, and how far its wall clock is ahead."""
        self.is_stopped = False
        self.completions: dict[int, Completion] = {}
        self._ticks: set[float] = set()
        for server in range(SERVERS):
            self.client.connected(server, self._now())
        self._settle()

    @property
    def lease(self) -> bytes:
        return self.client.tenure.lease

    def begin(self, call: Call) -> int:
        """The ticket of an update, or of a query, which has no home."""
        now = self._now()
        ticket = self.client.submit_update(call, now) if call.home else self.client.submit_query([call], now)
        self._settle()
        return ticket

    def end(self, ticket: int) -> Completion:
        self._stage.until(lambda: ticket in self.completions)
        return self.completions[ticket]

    def reply(self, ticket: int) -> Reply:
        done = self.end(ticket)
        if done.error is not None:
            raise done.error
        return parse_answer(done.result if isinstance(done.result, bytes) else done.result[0].value)

    def do(self, call: Call) -> Reply:
        return self.reply(self.begin(call))

    def seconds_for(self, call: Call) -> float:
        """The simulated time that a call takes to succeed."""
        began = self._stage.clock.now
        assert self.do(call).ok
        return self._stage.clock.now - began

    def knows(self, call: Call) -> bool:
        """Begin a call; whether it is answered without the replicas."""
        return self.begin(call) in self.completions

    def mode_of(self, obj: int) -> int:
        return self.do(stat(obj)).attributes(obj).mode

    def queue(self, home: int, *calls: Call) -> list[int]:
        """Begin updates behind one without effect, so that they wait together."""
        self.begin(vain(home))
        return [self.begin(call) for call in calls]

    def cancel(self, ticket: int) -> None:
        self.client.cancel(ticket, self._now())
        self._settle()

    def flush(self) -> Completion:
        ticket = self.client.submit_flush(self._now())
        self._settle()
        return self.end(ticket)

    def get_busy(self, updates: int = 16) -> None:
        """Update often enough for a lease, and leave time to open it."""
        for _ in range(updates):
            self.do(vain(ROOT))
        self._stage.wait(10 * (self.request_s + self.reply_s))

    def restart(self) -> "Actor":
        """Kill it; the next mount with the same contents folder."""
        self.is_stopped = True
        return Actor(self._stage, self._origin.principal, Mode.ASYNC, self.journal)

    def receive(self, server: int, payload: bytes) -> None:
        if not self.is_stopped:
            self.client.receive(server, payload, self._now())
            self._settle()

    def _now(self) -> float:
        self.client.wall_ns = self._stage.clock.wall_ns(self.skew_s)
        return self._stage.clock.now - self.slept_s

    def _settle(self) -> None:
        outgoing, completions = self.client.take_output()
        self.completions.update({completion.ticket: completion for completion in completions})
        for server, payload in outgoing:
            self._stage.clock.after(self.request_s, partial(self._stage.deliver, server, self._origin, payload))
        due = self.client.next_tick()
        if due is not None and due not in self._ticks:
            self._ticks.add(due)
            self._stage.clock.after(due - self._now() + 1e-9, partial(self._tick, due))

    def _tick(self, due: float) -> None:
        self._ticks.discard(due)
        if not self.is_stopped:
            self.client.tick(self._now())
            self._settle()
