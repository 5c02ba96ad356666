"""Scripted servers whose objects can be damaged."""

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import Type
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import ISOLATED, A, B
from tests.support.harness import fetching, peer_of

METHOD = Kind.METHOD
BARRIER = Kind.BARRIER
COPY = Kind.COPY
ALL = range(6)
FIVE = range(5)
BESIDE_A = A + 12
"""An object with the same preferred quorum as A."""


class Damage(Forgetting):
    """Servers that have all accepted one update of each object."""

    def __init__(self, b: int = 1, t: int = 1, unused=()) -> None:
        used = [A, B, BESIDE_A]
        super().__init__([*used, *unused], b, t)
        self.first = {obj: self.do(METHOD, [obj], range(self.quorums.q), self.benign) for obj in used}

    def knows(self, server: int, obj: int) -> bool:
        store = self.stores[server]
        return obj not in store.damaged and not store.is_unknown(obj) and super().knows(server, obj)

    def damage(self, server: int, obj: int, repair: bool = True) -> None:
        self.stores[server]._damage(obj)
        self.oracles.damaged(server, obj)
        if repair:
            self.sweep(server)
        self.commit(server)

    def sweep(self, server: int) -> None:
        """Let a server ask for its peers' clocks and begin a repair, while no time passes."""
        for _ in range(2):
            for send in self.replicas[server].sweep(self.now, self.wall_ns_of(server)):
                if send.payload[0] == Type.STATUS:
                    reply, *others = self.step(peer := peer_of(send), Origin(True, server, 0), send.payload)
                    self._post(peer, others)
                    self._post(server, self.step(server, Origin(True, peer, 0), reply.payload))
                else:
                    self._post(server, [send])
        self.commit(server)

    def restart(self, server: int) -> None:
        self.start(server)
        self.go(6.0)
        self.sweep(server)

    def batch(self) -> int:
        """Query two objects in one message, and return the number of answers."""
        client = self.client()
        self.connect(client, self.benign)
        client.submit_query([fetching([A]), fetching([BESIDE_A])], self.now)
        return len(self.result(client, lambda server, payload: self._answer(server, ISOLATED, payload)))
