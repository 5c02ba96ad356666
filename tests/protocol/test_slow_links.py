"""Real replicas and clients on links with a distance and a byte rate (qunfs/protocol/model/in_flight.py)."""

from collections import Counter
from functools import partial
from random import Random
from statistics import mean

import pytest

from qunfs.bench.adversary.adaptive_liars import KINDS
from qunfs.protocol.client.delay_budget import ALLOWED_SHARE
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.messages import ListObjects, Type
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.simulation.network import Wires
from tests.support.harness import CREDENTIALS, Harness, Process, appending
from tests.support.ledgers import LEDGER, pack

CLIENT = "client"
MBIT = 125_000
OBJ = 6
"""Multiples of it have the preferred quorum 0 to 4."""


class Sites(Harness):
    def __init__(self, round_trip_s=0.02):
        super().__init__(threshold(1), clients=[1])
        self.mbit = {}
        self.round_trips = [round_trip_s] * 6
        self.commit_s = Counter()
        self.wires = Wires(self.clock, lambda node: MBIT * self.mbit.get(node, 1000))
        self.updates = Counter()
        self.user = User(self, self.new_client(Identity(1, bytes(16)), Random(1)), Origin(False, 1, 1))
        self._tick_all()

    def _tick_all(self):
        for server, replica in self.replicas.items():
            if replica.busy():
                self.dispatch(server, self.tick(server))
            if replica.changes():
                self.user.hear(server, replica.notice(1))
        self.clock.after(0.05, self._tick_all)

    def carry(self, server, origin, payload):
        if server not in self.down:
            sender = origin.principal if origin.is_server else CLIENT
            delay_s = self.round_trips[server] / 2
            if payload[0] == Type.UPDATE:
                self.updates[server] += 1
                delay_s += self.commit_s[server]
            self.wires.send(sender, server, len(payload), delay_s, partial(self.arrive, server, origin, payload))

    def run(self, *submits):
        """Run operations concurrently, and return the seconds that they took."""
        began = self.now
        wanted = self.user.done + len(submits)
        for submit in submits:
            submit(self.user.client, self.user.now())
        self.user.go_on()
        self.until(lambda: self.user.done == wanted, 600)
        return self.now - began

    def fill(self, objects, entries=1, size=1):
        for _ in range(entries):
            self.run(*[append(OBJ * (1 + one), size) for one in range(objects)])

    def lie(self, server, kind):
        parts = self.quorums, self.authenticators[server], self.registry, self.stores[server], self.rights
        self.replicas[server] = KINDS[kind](server, *parts)

    def kill(self, server):
        self.down = {server}
        self.user.client.disconnected(server, self.now)
        for other, replica in self.replicas.items():
            self.dispatch(other, replica.unreachable(server, self.now))

    def update_s(self, count=30, objects=6):
        return mean(self.run(append(OBJ + one % objects)) for one in range(count))


class User(Process):
    done = 0

    def send(self, server, payload):
        self.harness.carry(server, self.origin, payload)

    def hear(self, server, payload):
        sites = self.harness
        sites.wires.send(
            server, CLIENT, len(payload), sites.round_trips[server] / 2, partial(self.receive, server, payload)
        )

    def completed(self, done):
        super().completed(done)
        self.done += 1


def append(obj, size=1):
    return lambda client, now: client.submit_update(appending([obj], bytes(size)), now)


def fetch(obj, large=False):
    call = Call("ledger.fetch", ((obj, LEDGER),), pack(None), CREDENTIALS, large=large)
    return lambda client, now: client.submit_query([call], now)


# Each transfer prepares, yields the node whose link is slow, and then runs.


def updates(sites):
    yield CLIENT
    sites.fill(20, size=30_000)


def queries(sites):
    sites.fill(10, size=30_000)
    yield CLIENT
    sites.run(*[fetch(OBJ * (1 + one)) for one in range(10)])


def long_answers(sites):
    sites.fill(1, size=50_000)
    yield CLIENT
    for _ in range(6):
        sites.run(fetch(OBJ, large=True))


def object_lists(sites):
    sites.fill(100)
    yield CLIENT
    sites.run(*[lambda client, now, s=s: client.submit_question(s % 5, ListObjects(0, 100), now) for s in range(25)])


def syncs(sites, objects=8, entries=4):
    sites.fill(objects, entries, 50_000)
    sites.kill(4)
    yield 5
    sites.fill(objects)


def one_sync(sites):
    return syncs(sites, 1, 30)


def rebuild(sites):
    sites.fill(100)
    yield 3
    replica = sites.start(3)
    replica.has_run = True
    replica.begin()
    sites.until(lambda: "stage" not in replica.status(), 600)
    assert sites.history(3, OBJ) == sites.history(0, OBJ)


@pytest.mark.parametrize("transfer", [updates, queries, long_answers, object_lists, syncs, one_sync, rebuild])
def test_a_link_ten_times_slower_carries_hardly_more_bytes(transfer):
    def carried(mbit):
        sites = Sites()
        for node in transfer(sites):
            sites.mbit[node] = mbit
            sites.wires.carried.clear()
        assert not sites.user.client.findings()
        assert not any(replica.counters["syncs_failed"] for replica in sites.replicas.values())
        return sites.wires.carried[node]

    fast = carried(50)
    slow = carried(5)
    slowest = carried(0.5)
    assert slow <= 1.5 * fast
    assert slowest <= 1.5 * min(fast, slow)


def test_a_slow_link_does_not_change_the_quorum():
    sites = Sites()
    sites.mbit[CLIENT] = 2
    sites.fill(20, size=10_000)
    assert sites.updates == dict.fromkeys(range(5), 20)


@pytest.mark.parametrize(("near_s", "far_s"), [(0.001, 0.008), (0.04, 0.06), (0.04, 0.15)])
@pytest.mark.parametrize("cause", ["round_trips", "commit_s"])
def test_a_slow_server_costs_nothing(near_s, far_s, cause):
    sites = Sites(near_s)
    getattr(sites, cause)[2] = far_s
    for one in range(36):
        sites.run(append(OBJ + one % 6))
        sites.run(fetch(OBJ))
    assert sites.update_s() < 1.2 * near_s


def test_only_a_server_that_can_be_spared_is_avoided():
    sites = Sites()
    sites.round_trips = [0.005, 0.15, 0.01, 0.08, 0.02, 0.04]
    sites.update_s(60)
    assert sites.update_s() < 0.09


@pytest.mark.parametrize("round_trips", [[0.02] * 6, [0.001, 0.001, 0.03, 0.03, 0.081, 0.08]])
def test_the_preferred_quorum_stays_if_no_other_is_faster(round_trips):
    sites = Sites()
    sites.round_trips = round_trips
    sites.update_s(40, 1)
    sites.updates.clear()
    sites.update_s(10, 1)
    assert sites.updates == dict.fromkeys(range(5), 10)


def test_what_only_a_distant_server_can_confirm_is_read_in_one_round_trip():
    sites = Sites(0.04)
    sites.run(append(10 * OBJ))
    sites.round_trips[2] = 0.06
    sites.update_s()
    sites.user.client._context.cache.clear()  # As if another client had written it.
    assert sites.run(fetch(10 * OBJ)) < 0.07


@pytest.mark.full
def test_a_server_that_has_become_fast_is_used_again():
    sites = Sites(0.2)
    sites.round_trips[2] = 0.4
    sites.update_s(20, 1)
    sites.round_trips[2] = 0.2
    sites.update_s(420, 1)
    sites.updates.clear()
    sites.update_s(3, 1)
    assert sites.updates == dict.fromkeys(range(5), 3)


@pytest.mark.full
@pytest.mark.parametrize("kind", ["trickles", "seems-near"])
def test_a_liar_that_seems_near_or_trickles_costs_its_allowance_at_most(kind):
    sites = Sites(0.002)
    sites.round_trips[0] = 0.0001
    sites.round_trips[2] = 0.008
    sites.lie(0, kind)
    sites.update_s(100)
    assert sites.update_s(300) < (1 + 2 * ALLOWED_SHARE) * 0.008
    assert sites.replicas[0].counters["lies"]


def test_a_peer_that_trickles_delays_fetches_no_more_than_a_silent_one():
    def seconds(fault):
        sites = Sites()
        sites.fill(60)
        sites.user.client.disconnected(0, sites.now)
        fault(sites)
        return sites.run(*[append(OBJ * (1 + one)) for one in range(60)])

    def trickle(sites):
        sites.lie(0, "trickles")
        sites.replicas[0].hear(None)

    assert seconds(trickle) <= seconds(lambda sites: sites.down.add(0)) + 0.01 < 0.4


def test_dropped_requests_are_sent_again():
    sites = Sites()
    sites.down = set(range(6))
    sites.clock.after(3, sites.down.clear)
    assert 3 < sites.run(append(OBJ)) < 4


def test_an_earlier_queue_gives_a_silent_server_no_more_time():
    sites = Sites()
    sites.mbit[CLIENT] = 5
    sites.fill(20, size=10_000)
    sites.update_s(100)
    sites.down.add(4)
    assert sites.run(fetch(100 * OBJ)) < 0.3
