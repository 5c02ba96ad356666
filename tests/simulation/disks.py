"""A run in which servers lose their disks: at any moment, and again while they learn what they have lost.

Some get an older copy of their data back, and have to find out that it is one.
A server without its past counts as faulty until it has learnt everything anew.  So there are fewer malevolent servers
than may be faulty, and never more of both.  At the end all faults stop, and every server has to be whole again.
"""

from copy import deepcopy
from dataclasses import replace
from random import Random
from typing import Final

from qunfs.protocol.replica.life_numbers import UNKNOWN
from qunfs.protocol.replica.startup import Outdated, Stage
from qunfs.protocol.store.interface import MemoryRows
from tests.simulation.life_liars import LifeLiar
from tests.simulation.network import Link
from tests.simulation.oracles import Violation
from tests.simulation.servers import BenignServer
from tests.simulation.world import World

LOST_EVERY_S: Final = (0.05, 0.2, 1.0)
AGAIN: Final = 0.1
"""How likely one that still learns what it has lost loses it again."""
COPIED: Final = 0.3
"""How likely a disk is put back from a copy, if there is one that others know to be old."""
MARK_EVERY_S: Final = 0.3
COPIES_KEPT: Final = 5
WHOLE_WITHIN_S: Final = 60.0
"""How long a server may take to learn what it lacks once nothing is in its way."""


class Forgetful(BenignServer):
    """A benign server that asks the others what they know of it whenever it begins."""

    BEGINS = True
    _counts_still = False
    """Whether some may not know yet that it has lost its disk."""
    _is_copy = False
    """Whether its data is an older copy."""

    def __init__(self, world, index, keys):
        self._copies = [(UNKNOWN, MemoryRows())]
        super().__init__(world, index, keys)

    def is_whole(self) -> bool:
        return self.up and self.replica._beginning is None

    def knows(self, obj: int) -> bool:
        beginning = self.replica._beginning
        return beginning is None or beginning.knows(obj)

    def lose_disk(self) -> None:
        """Die, and come back with nothing."""
        if self.up:
            self.crash()
        known = self.world.life_known_of(self.index)
        copies = [rows for life, rows in self._copies if UNKNOWN < life < known]
        self._is_copy = len(copies) > 0 and self.chance.random() < COPIED
        self._rows = deepcopy(self.chance.choice(copies)) if self._is_copy else MemoryRows()
        self.world.seen["copies put back"] += self._is_copy
        self._counts_still = True
        self.world.oracles.lost(self.index)
        self.world.trace(f"{self.address} has lost its disk")
        self.world.seen["disks lost"] += 1

    def mark_time(self) -> None:
        """What a server does every few seconds while it runs."""
        if self.is_whole():
            copy = (self.replica._lives.all()[self.index], deepcopy(self._rows))
            self._copies = [*self._copies[1 - COPIES_KEPT :], copy]
            self._conclude(self.replica.mark_time(self.world.clock.now))

    def restart(self) -> None:
        if not self._is_copy:
            super().restart()
        elif not self.up:
            self.up = True
            self._boot()

    def work(self, batch):
        try:
            super().work(batch)
        except Outdated:
            self._begin_with_nothing()

    def on_tick(self) -> None:
        try:
            super().on_tick()
        except Outdated:
            self._begin_with_nothing()

    def _begin_with_nothing(self) -> None:
        if not self._is_copy:
            raise Violation(f"{self.address} takes its data for an older copy")
        self.crash()
        self._is_copy, self._rows = False, MemoryRows()

    def _conclude(self, sends):
        if self._is_copy and (self.is_whole() or self.replica._beginning.stage is not Stage.ASKING):
            raise Violation(f"{self.address} goes by an older copy of its data")
        self.store.commit()  # notes as well as changes
        super()._conclude(sends)
        oracles = self.world.oracles
        if self._counts_still and (self.is_whole() or self.replica._beginning.stage is Stage.LEARNING):
            self._counts_still = False
            oracles.void(self.index)
        if self.index in oracles.forgotten:
            oracles.forgotten[self.index] = {obj for obj in oracles.objects if not self.knows(obj)}
            if not oracles.forgotten[self.index]:
                del oracles.forgotten[self.index]

    def on_called(self, link: Link) -> None:
        if self.up and link.caller.address.kind == "client":
            self._links[link.number] = link
            self._greet(link, self.replica.greeting())

    def _greet(self, link: Link, greeting: bytes) -> None:
        if greeting:
            self.world.network.send(link, self, greeting)

    def dispatch(self, sends):
        super().dispatch(sends)
        news = self.replica.news()
        for link in self._links.values() if news else ():
            if link.other(self).address.kind == "client":
                self._greet(link, news)


class DisksWorld(World):
    """Such a run."""

    SERVER = Forgetful
    LIAR = LifeLiar

    def _how_many_liars(self) -> int:
        most = min(self.quorums.b, self.quorums.t - 1)
        return self.chance.randint(0, most) if self.plan.malevolent is None else self.plan.malevolent

    def _make_servers(self) -> None:
        super()._make_servers()
        for server in self.servers:  # one that is late has no part in what the others have begun without it
            if isinstance(server, Forgetful):
                self.oracles.forgotten[server.index] = set(self.oracles.objects)
                self.clock.after(MARK_EVERY_S, lambda server=server: self._mark_time(server))

    def _make_weather(self) -> None:
        super()._make_weather()
        # what servers say of each other's lives comes before what they say later, as over TCP
        self.network.weather = replace(self.network.weather, loss=0.0, reordering=False)
        self._disks = Random(f"{self.seed} disks")
        self._lost_every_s = self._disks.choice(LOST_EVERY_S)
        self.clock.after(self._disks.expovariate(1 / self._lost_every_s), self._lose_one)

    def life_known_of(self, server: int) -> tuple[int, int]:
        """The latest life of a server that so many others have noted that any quorum has more of them than can lie."""
        known = sorted([s.replica._lives.all()[server] for s in self.servers if isinstance(s, Forgetful)], reverse=True)
        enough = self.quorums.n - self.quorums.q + self.quorums.b + self.quorums.t + 1  # the server itself has as well
        return known[enough - 1] if len(known) >= enough else UNKNOWN

    def _mark_time(self, server: Forgetful) -> None:
        if self._faults_on:
            server.mark_time()
            self.clock.after(MARK_EVERY_S, lambda: self._mark_time(server))

    def _lose_one(self) -> None:
        if not self._faults_on:
            return
        faulty = [s for s in self.servers if not isinstance(s, Forgetful) or s.index in self.oracles.forgotten]
        candidates = [s for s in self.servers if isinstance(s, Forgetful)]
        if len(faulty) >= self.quorums.t:
            few = len(faulty) == self.quorums.t  # more at the very beginning
            candidates = [s for s in candidates if few and s in faulty and self._disks.random() < AGAIN]
        if candidates:
            self._disks.choice(candidates).lose_disk()
        self.clock.after(self._disks.expovariate(1 / self._lost_every_s), self._lose_one)

    def _conclude(self) -> None:
        """Whoever has lost something gets it back, as soon as somebody has settled what was left half done."""
        self._faults_on = False
        self.network.heal()
        for client in self.clients:
            client.crash()
        for server in self.servers:
            if isinstance(server, Forgetful):
                server.restart()
        client = self._newcomer()
        for obj in self.objects:
            client.submit("increment" if obj in self.counters else "append", (obj,))
            self._await(client)
        since = self.clock.now
        while not all(s.is_whole() for s in self.servers if isinstance(s, Forgetful)):
            if self.clock.now - since > WHOLE_WITHIN_S or not self.clock.step():
                forgetful = [s for s in self.servers if isinstance(s, Forgetful) and not s.is_whole()]
                lacking = {s.index: s.replica._beginning.progress() for s in forgetful}
                raise Violation(f"disks: nobody is in the way, and servers do not learn what they lack: {lacking}")
