"""Replicas in one process, some of them liars, a correct client and an attacker; nothing takes time but what waits."""

from collections.abc import Callable, Mapping
from random import Random

from qunfs.bench.attacks import NOBODY, Attack
from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.operation import Call
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore

WRITER, READER = 2, 3
"""Clients besides the correct one."""
TARGET = 6000
"""Of six replicas and of sixteen it prefers the first ones."""
WALL_NS = 1_700_000_000 * 10**9
ALL = Rights(True, Squash.NONE, (0, 1 << 31), (0, 1 << 31))
READS = Rights(False, Squash.ROOT, (1000, 1000), (1000, 1000))


class InMemory:
    """The first replicas are made by ``liars``, by their numbers."""

    def __init__(self, b: int = 1, liars: Mapping[int, Callable[..., Replica]] | None = None) -> None:
        self.quorums = threshold(b)
        n, chance = self.quorums.n, Random(1)
        keys = {(i, j): chance.randbytes(32) for i in range(n) for j in range(i, n)}
        rights = {1: ALL, WRITER: ALL, READER: READS}
        self.replicas = [
            (liars or {}).get(i, Replica)(
                i, self.quorums, Authenticator(i, {j: keys[min(i, j), max(i, j)] for j in range(n)}), REGISTRY,
                VersionStore(MemoryRows(), {}), rights,
            )
            for i in range(n)
        ]  # fmt: skip
        self.now = 0.0
        self.client = Client(Identity(1, bytes(16)), self.quorums, REGISTRY, chance.random)
        self.client.wall_ns = WALL_NS
        for server in range(n):
            self.client.connected(server, self.now)

    def history(self, server: int, obj: int = TARGET) -> ReplicaHistory:
        return self.replicas[server].store.history(obj)

    def count(self, counter: str) -> int:
        """What all replicas count together."""
        return sum(replica.counters[counter] for replica in self.replicas)

    # ---- messages

    def deliver(self, server: int, client: int, payload: bytes) -> list[tuple[int, bytes]]:
        """What goes back to a client, after all that servers ask each other."""
        back: list[tuple[int, bytes]] = []
        origin = Origin(False, client, client)
        self._route(server, self.replicas[server].step(origin, payload, self.now, WALL_NS), back)
        return back

    def _route(self, at: int, sends: list[Send], back: list[tuple[int, bytes]]) -> None:
        for send in sends:
            whom = send.server if send.origin is None else send.origin.principal
            if send.origin is not None and not send.origin.is_server:
                back.append((at, send.payload))
            else:
                self._route(whom, self.replicas[whom].step(Origin(True, at, 0), send.payload, self.now, WALL_NS), back)

    def strike(self, attack: Attack, rounds: int = 1) -> int:
        """Let an attacker have some rounds; how many messages it has sent."""
        sent = 0
        for _ in range(rounds):
            attack.wall_ns = WALL_NS
            for server, payload in attack.round():
                sent += 1
                for at, reply in self.deliver(server, attack.client, payload):
                    attack.receive(at, reply)
            self.now += 0.025  # what a client may repair that only reads
        return sent

    # ---- the correct client

    def increment(self, trips_max: int = 100, obj: int = TARGET, attack: Attack | None = None) -> int | None:
        """The round trips that an increment takes, with a round of an attacker after each; None when it gives up."""
        client, rpc = self.client, self.client.rpc
        before = rpc.counters["round_trips"]
        call = Call("counter.increment", ((obj, COUNTER_TYPE),), pack(None), NOBODY, home=obj)
        ticket = client.submit_update(call, self.now)
        while not client.completions:
            if rpc.counters["round_trips"] - before > trips_max:
                client.cancel(ticket, self.now)
                rpc.outgoing.clear()
                return None
            outgoing, rpc.outgoing = rpc.outgoing, []
            for server, payload in outgoing:
                for at, reply in self.deliver(server, 1, payload):
                    self._receive(at, reply)
            if attack is not None:
                self.strike(attack)
            if not rpc.outgoing and not client.completions:
                due = client.next_tick()
                assert due is not None
                self.now = max(self.now, due)
                client.tick(self.now)
        assert client.completions.pop().error is None
        return rpc.counters["round_trips"] - before

    def _receive(self, server: int, reply: bytes) -> None:
        try:
            self.client.receive(server, reply, self.now)
        except MalformedMessage as error:
            raise AssertionError(f"server {server} is found out: {error}") from error
