"""Crowds recover from disturbances, in simulated time (docs/internals/protocol.md, "Contention")."""

from dataclasses import replace
from functools import partial
from random import Random

import pytest

from qunfs.protocol.model.messages import AskTurns
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.contention import FOUGHT_FOR, ContentionHarness, Rival, Worker
from tests.support.harness import appending
from tests.support.ledgers import SIMULATED, pack

pytestmark = pytest.mark.full


class Site(ContentionHarness):
    """A cluster with ordered connections, whose servers can pause."""

    def __init__(self, seed, round_trip):
        super().__init__(round_trip=round_trip, seed=seed)
        self.registry = SIMULATED
        self.paused_until = 0.0
        self.mounts = []
        self._arrivals = {}
        for server in range(6):
            self.start(server)

    def in_order(self, connection, seconds, action):
        at = max(self.now + seconds, self.paused_until, self._arrivals.get(connection, 0.0) + 1e-9)
        self._arrivals[connection] = at
        self.clock.after(at - self.now, action)

    def carry_in(self, seconds, server, origin, payload):
        self.in_order((origin, server), seconds, partial(self.arrive, server, origin, payload))

    def add(self, count, clients, objects=(), farthest=1.5):
        for _ in range(count):
            self.mounts.append(Mount(self, 1 + len(self.mounts) % clients, objects, self.chance.uniform(1, farthest)))
        return self.mounts[-1]

    def measure(self, seconds):
        """Return the updates a second, and the longest wait."""
        for mount in self.mounts:
            mount.done = 0
            mount.longest = 0.0
        self.run(seconds)
        return sum(mount.done for mount in self.mounts) / seconds, max(mount.waited() for mount in self.mounts)


class Mount(Worker):
    def __init__(self, site, client, objects, distance):
        self.objects = objects
        self.distance = distance
        super().__init__(site, client, link=1 + len(site.mounts))

    def submit(self, now):
        if self.objects:
            self.client.submit_update(appending(self.objects, b"x"), now)
        else:
            super().submit(now)

    def send(self, server, payload):
        if not self.is_stopped:
            self.site.carry_in(self.distance * self.site.delay(), server, self.origin, payload)

    def hear(self, server, payload):
        arrive = partial(self.receive, server, payload)
        self.site.in_order((server, self.origin), self.distance * self.site.delay(), arrive)


def pause(site):
    site.paused_until = site.now + site.chance.choice((2, 2, 6, 25))
    site.run(site.paused_until - site.now)


def restart(site):
    for server in range(6):
        site.start_on(server, site.stores[server]).begin()
        for mount in site.mounts:
            mount.client.disconnected(server, mount.now())
            mount.client.connected(server, mount.now())
            mount.go_on()


def deaths(site):
    for _ in range(len(site.mounts) // 3):
        site.mounts.pop().is_stopped = True


def rival(site):
    one = Rival(site, 0, site.chance.choice(("barriers", "unfinished", "losing", "late_updates", "staggered")))
    site.run(4)
    one._go_on = lambda: None


def turns(site):
    for server in range(6):
        site.carry(server, Origin(False, 99, 1), AskTurns((FOUGHT_FOR,), True).pack(0))


def seeds(in_ci, total, also=()):
    return [pytest.param(seed, marks=() if seed < in_ci or seed in also else pytest.mark.long) for seed in range(total)]


@pytest.mark.parametrize("seed", seeds(5, 30, also=[13]))  # In that one, floors from turns would renew the turns.
def test_a_crowd_has_its_speed_and_waits_back_15_s_after_a_disturbance(seed):
    chance = Random(seed)
    site = Site(seed, chance.choice((0.02, 0.04)))
    mounts = chance.choice((6, 12, 24))
    site.add(mounts, (1, mounts, 3)[seed % 3])
    site.run(2)
    rate, longest_s = site.measure(2)
    if seed % 5 == 2:  # More mounts make more updates, so compare with as many as will be left.
        rest = Site(seed, site.round_trip)
        rest.add(mounts - mounts // 3, (1, mounts, 3)[seed % 3])
        rest.run(2)
        rate = rest.measure(2)[0]
    (pause, restart, deaths, rival, turns)[seed % 5](site)
    site.run(15)
    rate_after, longest_after_s = site.measure(3)
    assert rate_after > 0.85 * rate > 0
    # A waiter that misses a shared record waits twice as long as the others, but no longer than if none were shared.
    assert longest_after_s < 1.5 * max(longest_s, mounts * site.round_trip)
    assert not site.replicas[0]._contention.turns.contests


@pytest.mark.parametrize("seed", seeds(3, 12))
def test_an_update_of_two_busy_objects_is_not_passed_for_ever(seed):
    chance = Random(seed)
    clients = (1, 20, 2)[seed % 3]
    site = Site(seed, chance.choice((0.02, 0.04)))
    for obj in (60, 61):  # The first gets far ahead in logical time.
        site.add(chance.randint(2, 6), clients, (obj,))
        site.run(2)
    mover = site.add(1, clients, (60, 61))
    site.until(lambda: mover.done >= 5, 15)
    assert max(mount.waited() for mount in site.mounts) < 3


@pytest.mark.long
def test_fifteen_clients_at_5_ms_wait_less_than_two_rounds_of_turns():
    site = Site(0, 0.005)
    for client in range(1, 16):
        site.mounts.append(Mount(site, client, (), 1.0))
    site.run(1)
    turns(site)
    assert site.measure(9)[1] < 2 * 1.28


class Occasional(Mount):
    def _next(self):
        self.site.clock.after(self.site.chance.expovariate(0.5), super()._next)


@pytest.mark.parametrize("clients", [100, pytest.param(30, marks=pytest.mark.long)])
def test_waits_that_time_out_in_turns_do_not_renew_them(clients):
    site = Site(0, 0.002)
    for one in range(100):
        site.mounts.append(Occasional(site, 1 + one % clients, (), 1.0))
    site.run(1)
    turns(site)
    site.run(13)
    assert not site.replicas[0]._contention.turns.contests


class _Scripted(Mount):
    def _next(self):
        pass

    def do(self, call):
        """Run an update, and return the seconds that it took."""
        before = self.done
        began = self.site.now
        self.client.submit_update(call, self.now())
        self.go_on()
        self.site.until(lambda: self.done > before, 120)
        return self.site.now - began


@pytest.mark.parametrize("home", ["old", "busy"])
@pytest.mark.parametrize("fails", [False, True])
def test_an_old_object_delays_no_update_of_a_busy_one(fails, home):
    site = Site(1, 0.02)
    old = 60
    busy = 61
    mount = _Scripted(site, 30, (), 1.0)
    for _ in range(300):
        mount.do(appending([old], b"x"))
    site.add(3, 3, (busy,))
    site.run(1)
    both = replace(appending([old, busy], b"x"), home={"old": old, "busy": busy}[home])
    if fails:
        both = replace(both, argument=pack((b"no", (0, 0))))
    assert max(mount.do(call) for call in (appending([busy], b"x"), both, both, appending([busy], b"x"))) < 1
