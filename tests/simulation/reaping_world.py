"""What runs with reaping have in common: objects are put to rest, removed and reaped within moments."""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Final

from qunfs.protocol.model.history import ZERO_HISTORY, LogicalTimestamp
from qunfs.protocol.replica.reaping_rule import is_closed
from tests.simulation.network import Address
from tests.simulation.oracles import Violation
from tests.simulation.reaping_oracles import ReapingOracles
from tests.simulation.servers import BenignServer
from tests.simulation.watched import Change, VersionAdded
from tests.simulation.world import ROGUES, World

BURY_AFTER_S: Final = (0.001, 0.02, 0.3)
SKEWS: Final = (0.0, 0.01, 0.01, 1.0)
"""The part of the usual two seconds by which clocks may be off."""
ABSENT: Final = 0.3
"""The share of runs in which a server is off for many times ``bury_after``."""
SWEEPS: Final = (1, 1, 2, 3)
"""How often each server sweeps after a removal.  After one time the last have reaped, and the others only closed."""
DEAFENED: Final = 0.2
"""How likely a client hears nothing from the moment of a removal until its reaping."""
REAPED_WITHIN_S: Final = 30.0
_END_OF_TIME_NS: Final = 1 << 63


class Sexton(BenignServer):
    """A benign server that sweeps when it is told to."""

    is_absent = False

    def __init__(self, world, index, keys):
        super().__init__(world, index, keys)
        self.skew_s *= world.skews

    def sweep(self, hurried: bool) -> None:
        """What its driver does every second, or ``qunfs compact`` has it do."""
        if self.up:
            if hurried:
                self.replica.hurry()
            self._conclude(self.replica.sweep(self.world.clock.now, self.world.clock.wall_ns(self.skew_s)))

    def rest(self, objects: Sequence[int], at_once: bool) -> None:
        """Have objects rest now, or with the next checkpoint unless they are used before."""
        if not self.up:
            return
        self.store.flush()
        for obj in objects:
            self.store.rest_soon(obj)
        if at_once:
            self.world.seen["rests"] += self.store.about_to_rest()
            self.store.rest(objects)
            if self.chance.random() < 0.3:
                self.check_kept()

    def holds(self, obj: int) -> bool:
        """Whether it has rows of an object other than a tombstone."""
        return not self.store._is_reaped(obj) and self.store.history(obj) != ZERO_HISTORY

    def go_away(self, seconds: float) -> None:
        """Be off for long."""
        self.is_absent = True
        self.world.seen["long absences"] += 1
        if self.up:
            self.crash()
        self.world.clock.after(seconds, self.come_back)

    def come_back(self) -> None:
        self.is_absent = False
        self.restart()

    def restart(self) -> None:
        if not self.is_absent:
            super().restart()

    def is_faulty(self) -> bool:
        return self.is_absent or super().is_faulty()

    def _check_held(self, objects) -> None:
        super()._check_held(objects)
        for obj in objects:
            if is_closed(self.store, obj, _END_OF_TIME_NS) and not self.world.oracles.is_dead(obj):
                raise Violation(f"burial: {self.address} closes {obj:x}, whose removal is not established")


class Reaping(World):
    """Such a run.  At its end, what may be reaped must be."""

    oracles: ReapingOracles

    # ---- making it

    def _make_weather(self) -> None:
        super()._make_weather()
        self._graves = Random(f"{self.seed} graves")
        self.limits = replace(self.limits, bury_after_s=self._graves.choice(BURY_AFTER_S))
        self.skews = self._graves.choice(SKEWS)
        self._removals: dict[LogicalTimestamp, set[int]] = {}
        """The objects that each removes, whether it is established or not."""
        self._robbed: set[int] = set()
        self.think_s = self._graves.choice((0.005, 0.03, 0.1))
        self._fault_every_s = max(self._fault_every_s, 0.01)
        self.rates["rogue"] = self._graves.choice((0, 0.1, 0.5))
        for fault in ("crash in batch", "crash after commit", "server crash"):  # a start costs as much as ten updates
            self.rates[fault] /= 2
        self._sweeps = self._graves.choice(SWEEPS)
        self._sweep_s = self._graves.choice((0.003, 0.03, 0.2))

    def _make_servers(self) -> None:
        super()._make_servers()
        chance = self._graves
        self._sextons = [server for server in self.servers if isinstance(server, Sexton)]
        if chance.random() < ABSENT:
            server = chance.choice(self._sextons)
            seconds = chance.choice((0.5, 2.0, 8.0))
            self.clock.after(chance.uniform(0.1, 0.4), lambda: self._faults_on and server.go_away(seconds))
        self.clock.after(self.think_s, self._meddle)

    def _make_clients(self) -> None:
        super()._make_clients()
        self.rogues = self.rogues or [self.ROGUE(self, ROGUES)]
        self._operations_wanted = min(self._operations_wanted, 30)

    # ---- resting and sweeping

    def _meddle(self) -> None:
        if not self._faults_on:
            return
        chance = self._graves
        server = chance.choice(self._sextons)
        if chance.random() < 0.03 * self._sweeps:
            server.sweep(hurried=chance.random() < 0.5)
        else:
            server.rest(chance.sample(self.objects, chance.randint(1, len(self.objects))), chance.random() < 0.7)
        self.clock.after(chance.expovariate(1 / self.think_s), self._meddle)

    def committed(self, server: int, changes: Sequence[Change]) -> None:
        super().committed(server, changes)
        for change in changes:
            if isinstance(change, VersionAdded) and self.oracles.is_final(change.obj, change.lt):
                self._have_all_sweep(change.obj, change.lt)
        for obj in sorted(self.oracles.graves - self._robbed):
            self._robbed.add(obj)
            self.clock.after(self._graves.expovariate(1 / self._sweep_s), self._rob)

    def _have_all_sweep(self, obj: int, removal: LogicalTimestamp) -> None:
        """Some moments after a removal has begun, whatever becomes of it."""
        is_known = removal in self._removals
        self._removals.setdefault(removal, set()).add(obj)
        if is_known:
            return
        chance = self._graves
        if self._faults_on and chance.random() < DEAFENED:
            self._deafen(Address("client", removal.client if chance.random() < 0.7 else 1))
        for server in self._sextons:
            delay = self.limits.bury_after_s + self.skews * chance.choice((1, 4))
            for _ in range(self._sweeps):
                delay += chance.expovariate(1 / self._sweep_s) + 2 * self.network.weather.delay_s
                self.clock.after(delay, lambda server=server: self._sweep(server))

    def _deafen(self, client: Address) -> None:
        """The replies that are on their way to it get lost."""
        seconds = self.limits.bury_after_s + 4 * self.skews + 5 * self._sweep_s + 0.1
        for server in self.servers:
            self.network.block(server.address, client, seconds)
        self.clock.after(seconds - 0.001, lambda: self._hang_up(client))

    def _hang_up(self, client: Address) -> None:
        for link in list(self.network.links.values()) if self._faults_on else ():
            if link.caller.address == client:
                self.network.break_link(link)

    def _sweep(self, server: Sexton) -> None:
        """Not if it has reaped all that is dying: that would only cost time."""
        if not all(dying <= self.oracles.reaped[server.index] for dying in self._removals.values()):
            server.sweep(hurried=self._graves.random() < 0.5)

    def _rob(self) -> None:
        if self._faults_on:
            self._graves.choice(self.rogues).rob()

    # ---- the end

    def _calm(self) -> None:
        for server in self._sextons:
            server.is_absent = False
        super()._calm()

    def _have_all_reap(self, all_named: bool) -> None:
        """``all_named``: a client has named every object.  If all servers are correct and run, all the dead go then."""
        oracles = self.oracles
        running = [server for server in self._sextons if not server.is_stopped]
        indexes = [server.index for server in running]
        dead = [obj for obj in oracles.objects if oracles.is_dead(obj)]
        is_healthy = all_named and len(running) == self.quorums.n
        due = [obj for obj in dead if is_healthy or oracles.may_be_reaped(obj, indexes)]
        hurried = self._graves.random() < 0.7
        since = self.clock.now
        pause_s = self.limits.bury_after_s + 4 * self.skews
        while late := [server for server in running if any(map(server.holds, due))]:
            if self.clock.now - since > REAPED_WITHIN_S:
                lacking = {server.index: self.names(list(filter(server.holds, due))) for server in late}
                raise Violation(f"burial: nobody is in the way, and these are not buried: {lacking}")
            self._wait(pause_s)
            for server in late:
                server.sweep(hurried)
            pause_s = 1.0

    def _wait(self, seconds: float) -> None:
        over: list[bool] = []
        self.clock.after(seconds, lambda: over.append(True))
        while not over:
            self.clock.step()
