"""Replicas in one process, some of them liars, a correct client and an attacker; nothing takes time but what waits."""

from collections.abc import Callable, Mapping
from random import Random

from qunfs.bench.adversary.attacks import NOBODY, Attack
from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from tests.support.harness import Harness
from tests.support.simulated_clock import WALL_ORIGIN_NS

WRITER, READER = 2, 3
"""Clients besides the correct one."""
TARGET = 6000
"""Of six replicas and of sixteen it prefers the first ones."""
READS = Rights(False, Squash.ROOT, (1000, 1000), (1000, 1000))


class InMemory(Harness):
    """The first replicas are made by ``liars``, by their numbers."""

    def __init__(self, b: int = 1, liars: Mapping[int, Callable[..., Replica]] | None = None) -> None:
        chance = Random(1)
        super().__init__(threshold(b), REGISTRY, clients=(1, WRITER), chance=chance)
        self.rights[READER] = READS
        for server in range(self.quorums.n):
            parts = (self.authenticators[server], REGISTRY, self.stores[server], self.rights)
            self.replicas[server] = (liars or {}).get(server, Replica)(server, self.quorums, *parts)
        self.client = self.new_client(Identity(1, bytes(16)), chance)
        self.connect(self.client)

    @property
    def wall_ns(self) -> int:
        """It stands still."""
        return WALL_ORIGIN_NS

    def history(self, server: int, obj: int = TARGET) -> ReplicaHistory:
        return super().history(server, obj)

    def count(self, counter: str) -> int:
        """What all replicas count together."""
        return sum(replica.counters[counter] for replica in self.replicas.values())

    # ---- messages

    def ask(self, server: int, client: int, payload: bytes) -> list[tuple[int, bytes]]:
        """What goes back to clients, after all that servers ask each other."""
        self._back: list[tuple[int, bytes]] = []
        self.carry(server, Origin(False, client, client), payload)
        return self._back

    def tell(self, server: int, send: Send) -> None:
        self._back.append((server, send.payload))

    def strike(self, attack: Attack, rounds: int = 1) -> int:
        """Let an attacker have some rounds; how many messages it has sent."""
        sent = 0
        for _ in range(rounds):
            attack.wall_ns = self.wall_ns
            for server, payload in attack.round():
                sent += 1
                for at, reply in self.ask(server, attack.client, payload):
                    attack.receive(at, reply)
            self.now += 0.025  # what a client may repair that only reads
        return sent

    # ---- the correct client

    def increment(self, trips_max: int = 100, obj: int = TARGET, attack: Attack | None = None) -> int | None:
        """The round trips that an increment takes, with a round of an attacker after each; None when it gives up."""
        client = self.client
        rpc = self.client.rpc
        before = rpc.counters["round_trips"]
        call = Call("counter.increment", ((obj, COUNTER_TYPE),), pack(None), NOBODY, home=obj)
        ticket = client.submit_update(call, self.now)
        while not client.completions:
            if rpc.counters["round_trips"] - before > trips_max:
                client.cancel(ticket, self.now)
                rpc.outgoing.clear()
                return None
            outgoing = rpc.outgoing
            rpc.outgoing = []
            for server, payload in outgoing:
                for at, reply in self.ask(server, 1, payload):
                    self._receive(at, reply)
            if attack is not None:
                self.strike(attack)
            if not rpc.outgoing and not client.completions:
                self.pass_time(client)
        assert client.completions.pop().error is None
        return rpc.counters["round_trips"] - before

    def _receive(self, server: int, reply: bytes) -> None:
        try:
            self.client.receive(server, reply, self.now)
        except MalformedMessage as error:
            raise AssertionError(f"server {server} is found out: {error}") from error
