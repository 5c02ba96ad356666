"""A client and replicas of any quorum system; some are silent, and nothing else goes wrong."""

from collections import Counter
from random import Random

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica.state_machine import Origin
from tests.support.harness import Harness, appending, fetching
from tests.support.simulated_clock import WALL_ORIGIN_NS


class GroupedHarness(Harness):
    """A client and replicas in groups; some are ``down``, and nothing else goes wrong."""

    wall_ns = WALL_ORIGIN_NS

    def __init__(self, quorums: QuorumSystem) -> None:
        chance = Random(1)
        super().__init__(quorums, clients=[1], chance=chance)
        self.client = self.new_client(Identity(1, b"s" * 16), chance)
        self._ask = self.attach(self.client, Origin(False, 1, 1))

    def append(self, obj: int) -> Counter[int]:
        """Whom an update asks, and how often."""
        self.operations += 1
        self.client.submit_update(appending([obj], b"x%d" % self.operations), self.now)
        return self.finish()

    def fetch(self, obj: int) -> Counter[int]:
        """Whom a query asks, and how often."""
        self.client.submit_query([fetching([obj])], self.now)
        return self.finish()

    def finish(self) -> Counter[int]:
        """Go on until the operation is complete; whom it asks, and how often."""
        asked: Counter[int] = Counter()

        def ask(server: int, payload: bytes) -> None:
            asked[server] += 1
            self._ask(server, payload)

        assert self.drive(self.client, ask).error is None
        return asked

    def pass_time(self, client: Client) -> None:
        """Until the client has something to do, or a replica that waits for another."""
        due = client.next_tick()
        assert due is not None
        busy = [server for server, replica in self.replicas.items() if replica.busy()]
        self.now = max(self.now, min(due, self.now + 0.1) if busy else due)
        assert self.now < 60, "not done"
        for server in busy:
            self.dispatch(server, self.tick(server))
        client.tick(self.now)
