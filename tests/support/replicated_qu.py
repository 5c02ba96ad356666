"""A ``QueryUpdate`` that runs the full protocol, with real clients, replicas and stores in one thread.

Messages arrive immediately and in order, nothing fails, and rows are kept in memory.  Tests can count round trips and
inspect the calls.
"""

from collections.abc import Mapping
from random import Random

import trio

from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects import REGISTRY
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.support.harness import Harness


class Replicas(Harness):
    """A group of replicas that clients share."""

    def __init__(self, genesis: Mapping[int, Mapping[bytes, bytes]], b: int = 1) -> None:
        super().__init__(threshold(b), REGISTRY, genesis, clients=range(1, 10))

    def pass_time(self, client: Client) -> None:
        client.wall_ns = self.clock.wall_ns(max(0.0, (client.next_tick() or 0.0) - self.now))
        super().pass_time(client)


class ReplicatedQu(QueryUpdate):
    """One client's ``QueryUpdate`` on a group of :class:`Replicas`."""

    index = None

    def __init__(self, replicas: Replicas, number: int = 1) -> None:
        self.replicas = replicas
        self.number = number
        self.index = number
        self.client = replicas.new_client(Identity(number, bytes((number,)) * 16), Random(number))
        self.ask = replicas.attach(self.client, Origin(False, number, 1))
        self.calls: list[tuple[str, tuple[Call, ...]]] = []
        """Log of the queries and updates made so far.  Tests may clear it."""

    @property
    def round_trips(self) -> int:
        return self.client.rpc.counters["round_trips"]

    def can_update(self, obj: int) -> bool:
        return self.client.can_update(obj)

    def removed(self, obj: int) -> None:
        self.client.removed(obj)

    async def query(self, *calls: Call) -> list[Answer]:
        await trio.lowlevel.checkpoint()
        self.calls.append(("query", calls))
        self.client.submit_query(calls, self.replicas.now)
        return self.replicas.result(self.client, self.ask)

    async def update(self, call: Call) -> bytes:
        await trio.lowlevel.checkpoint()
        self.calls.append(("update", (call,)))
        self.replicas.now += 0.001
        self.client.wall_ns = self.replicas.wall_ns
        self.client.submit_update(call, self.replicas.now)
        return self.replicas.result(self.client, self.ask)
