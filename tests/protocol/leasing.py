"""Replicas and clients that use read leases, in simulated time."""

from dataclasses import replace
from random import Random

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.messages import Type
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.support.harness import Harness, Process, appending, fetching
from tests.support.ledgers import SIMULATED, unpack, with_read_leases

A, B = 6, 12
"""Their preferred quorum is 0 to 4."""
ALL = frozenset(range(6))
LEASED = with_read_leases(SIMULATED)


class Cluster(Harness):
    def __init__(self, clients=3):
        super().__init__(threshold(1), LEASED, clients=list(range(1, clients + 1)))
        for replica in self.replicas.values():
            replica.begin()
        self.links = 0
        self.writer = Mount(self, 1)
        self.reader = Mount(self, 2)
        self._tick_all()
        self.wait(0.1)

    def _tick_all(self):
        for server, replica in self.replicas.items():
            if replica.busy():
                self.dispatch(server, self.tick(server))
        self.clock.after(0.05, self._tick_all)

    def wait(self, seconds):
        over = []
        self.clock.after(seconds, lambda: over.append(True))
        self.until(lambda: over, seconds + 1)

    def count(self, name):
        return sum(replica.counters[name] for replica in self.replicas.values())


class Mount(Process):
    def __init__(self, cluster, index):
        cluster.links += 1
        client = cluster.new_client(Identity(index, cluster.links.to_bytes(16)), Random(1))
        super().__init__(cluster, client, Origin(False, index, cluster.links))
        self.deaf_to = frozenset()
        self.missed = []
        self.results = {}

    def receive(self, server, payload):
        if server in self.deaf_to and payload[0] == Type.LEASE_REPLY:
            self.missed.append((server, payload))
        else:
            super().receive(server, payload)

    def completed(self, done):
        self.results[done.ticket] = done

    def finish(self, ticket):
        self.go_on()
        self.harness.until(lambda: ticket in self.results)
        return self.results.pop(ticket)

    def cached(self, obj=A, **changes):
        """Return the number of entries that the leases show, or None."""
        answer = self.client.leased_answer(replace(fetching([obj]), **changes), self.now())
        self.go_on()
        return answer and len(unpack(answer.value)[0])

    def ask(self, *objects, **changes):
        self.cached()
        return self.finish(self.client.submit_query([replace(fetching([o]), **changes) for o in objects], self.now()))

    def lease(self, *objects):
        self.ask(*objects)
        assert all(self.cached(obj) is not None for obj in objects)

    def keep_reading(self):
        self.cached()
        self.harness.clock.after(0.05, self.keep_reading)

    def write(self, *objects):
        """Append to the objects, and return the seconds that it took."""
        began = self.now()
        assert self.finish(self.client.submit_update(appending(objects, b"x"), began)).error is None
        return self.now() - began
