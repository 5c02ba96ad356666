"""Six real replicas and some clients on a simulated clock, where nothing goes wrong unless a test says so."""

from random import Random

import msgpack
import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.nfs.calls import Reply, parse_answer
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.lease import CHECK, LeaseState
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin
from tests.support.delegation_calls import DIR, FILE, create, mkdir, on_lease, stat, vain
from tests.support.harness import Harness, Process
from tests.support.memory_journal import MemoryJournal
from tests.support.simulated_clock import WALL_ORIGIN_NS

QUORUMS = threshold(1, None)
USERS = Rights(True, Squash.NONE, (1000, 1999), (1000, 1999))


class DelegationHarness(Harness):
    """The replicas.  Clients 1 to 3 may act for the users 1000 to 1999."""

    def __init__(self) -> None:
        genesis = genesis_rows(1000, 1000, 0o777, WALL_ORIGIN_NS)
        super().__init__(QUORUMS, REGISTRY, genesis, clients=(1, 2, 3), rights=USERS)
        self.actors: list[Actor] = []
        self.other = Actor(self, 2)
        """A client that takes no leases, and reads what the replicas have."""
        self.other.client.use_view(View.REPLICAS)

    def holder(self, mode: Mode = Mode.WRITE_THROUGH) -> Actor:
        """Client 1 with a lease, under which it has made DIR and, as "file" in that, FILE."""
        actor = Actor(self, 1, mode)
        actor.get_busy(1 if mode is Mode.ASYNC else 16)
        assert actor.do(mkdir(ROOT, b"dir", DIR)).ok
        assert actor.do(create(DIR, b"file", FILE)).ok
        actor.flush()
        return actor

    def carry(self, server: int, origin: Origin, payload: bytes) -> None:
        self.carry_in(0.0001, server, origin, payload)

    def wait(self, seconds: float) -> None:
        over: list[bool] = []
        self.clock.after(seconds, lambda: over.append(True))
        self.until(lambda: over, seconds + 1)

    def set_clocks(self, ahead_s: float) -> None:
        """Put the wall clocks of all machines ahead of the right time."""
        self.clock.wrong_by_s = ahead_s

    def reap(self) -> None:
        """Let the replicas close, and then bury, what is due."""
        for _ in range(2):
            for server, replica in self.replicas.items():
                replica.hurry()
                for _ in range(10):
                    self.dispatch(server, self.tick(server))
                    self.wait(0.1)

    def set_space(self, free_space: SpaceLevel) -> None:
        for server, replica in self.replicas.items():
            replica.free_space = free_space
            for actor in self.actors:
                actor.client._context.shortage.told(server, free_space is not SpaceLevel.ENOUGH)

    def state_of(self, lease: bytes) -> LeaseState:
        (answer,) = self.other.end(self.other.begin(on_lease(CHECK, lease))).result
        return LeaseState(msgpack.unpackb(answer.value)[1])


class Actor(Process):
    """A client process."""

    def __init__(
        self,
        stage: DelegationHarness,
        index: int,
        mode: Mode = Mode.NONE,
        journal: MemoryJournal | None = None,
        skew_s: float = 0,
    ) -> None:
        origin = Origin(False, index, len(stage.actors))
        chance = Random(len(stage.actors))
        stage.actors.append(self)
        self.journal = journal or MemoryJournal()
        self.log: list[str] = []
        client = stage.new_client(Identity(index, chance.randbytes(16)), chance, Holder)
        client.delegate(
            mode, b"tag", Backlog(self.journal, self.journal.records), chance.randbytes(16), self.log.append
        )
        super().__init__(stage, client, origin)
        self.counters = client.counters
        self.completions: dict[int, Completion] = {}
        self.skew_s = skew_s
        self.client.wall_ns = stage.clock.wall_ns(skew_s)
        self.go_on()

    @property
    def lease(self) -> bytes:
        return self.client.lifecycle.lease

    def begin(self, call: Call) -> int:
        """The ticket of an update, or of a query, which has no home."""
        now = self.now()
        ticket = self.client.submit_update(call, now) if call.home else self.client.submit_query([call], now)
        self.go_on()
        return ticket

    def end(self, ticket: int) -> Completion:
        self.harness.until(lambda: ticket in self.completions)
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
        began = self.harness.now
        assert self.do(call).ok
        return self.harness.now - began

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
        self.client.cancel(ticket, self.now())
        self.go_on()

    def flush(self) -> Completion:
        ticket = self.client.submit_flush(self.now())
        self.go_on()
        return self.end(ticket)

    def get_busy(self, updates: int = 16) -> None:
        """Update often enough for a lease, and leave time to open it."""
        for _ in range(updates):
            self.do(vain(ROOT))
        self.harness.wait(10 * (self.request_s + self.reply_s))

    def restart(self, skew_s: float = 0) -> Actor:
        """Kill the mount, and return the next with the same contents folder.  Its clock is ahead by ``skew_s``."""
        self.is_stopped = True
        return Actor(self.harness, self.origin.principal, Mode.ASYNC, self.journal, skew_s)

    def completed(self, done: Completion) -> None:
        self.completions[done.ticket] = done


@pytest.fixture
def stage() -> DelegationHarness:
    return DelegationHarness()
