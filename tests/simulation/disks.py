"""A run in which servers lose their disks: at any moment, and again while they learn what they have lost.

Some get an older copy of their data back, and have to find out that it is one.  At most t are without their past at a
time, beside up to b that lie.  Nothing may be lost then.  But a server counts as faulty until it has learnt everything
anew, so liars keep a truce when there have been too many faulty servers for a while.  At the end all faults stop, and
every server has to be whole again.
"""

from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from random import Random
from typing import Final

from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.replica.incarnation_numbering import UNKNOWN
from qunfs.protocol.replica.replica_rebuild import WHOLE
from qunfs.protocol.replica.startup import Outdated, Stage
from qunfs.protocol.store.interface import MemoryRows
from tests.simulation.bounds import incarnations_max
from tests.simulation.incarnation_liars import IncarnationLiar
from tests.simulation.network import Link
from tests.simulation.oracles import Violation
from tests.simulation.servers import BenignServer
from tests.simulation.world import World

LOST_EVERY_S: Final = (0.05, 0.2, 1.0)
AGAIN: Final = 0.1
"""How likely one that still rebuilds what it has lost loses it again."""
COPIED: Final = 0.3
"""How likely a disk is put back from a copy, if there is one that others know to be old."""
STRAINED: Final = 0.5
"""The share of runs with fewer than t liars in which t servers may be without their past all the same."""
REPLACED: Final = 0.5
"""The share of runs with liars in which one is replaced at the end."""
TRUCE_AFTER_S: Final = 1.0
COPIES_KEPT: Final = 5
WHOLE_WITHIN_S: Final = 60.0
"""How long a server may take to rebuild what it lacks once nothing is in its way."""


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

    def _boot(self) -> None:
        super()._boot()
        self._written = self.replica._incarnations.all()

    def remembers(self, server: int) -> tuple[int, int]:
        """Return what it would know of a server after a crash.  Incarnations are written at once, and starts later."""
        return max(self._written[server], (self.replica._incarnations.numbers()[server], 0))

    def is_whole(self) -> bool:
        return self.up and self.replica._unfinished_startup is None

    def is_faulty(self) -> bool:
        is_rebuilding = self.replica._startup.rebuild.rebuilt_to != WHOLE
        return self.is_stopped or is_rebuilding or self.index in self.world.oracles.forgotten

    def knows(self, obj: int) -> bool:
        startup = self.replica._unfinished_startup
        return startup is None or startup.knows(obj)

    def lose_disk(self) -> None:
        """Die, and come back with nothing."""
        if self.up:
            self.crash()
        known = self.world.incarnation_known_of(self.index)
        copies = [rows for incarnation, rows in self._copies if UNKNOWN < incarnation < known]
        self._is_copy = len(copies) > 0 and self.chance.random() < COPIED
        self._rows = deepcopy(self.chance.choice(copies)) if self._is_copy else MemoryRows()
        self.world.seen["copies put back"] += self._is_copy
        self._counts_still = True
        self.world.oracles.lost(self.index)
        self.world.trace(f"{self.address} has lost its disk")
        self.world.seen["disks lost"] += 1

    def announce_start(self) -> None:
        """What a server does every few seconds while it runs."""
        if self.is_whole():
            self._written = self.replica._incarnations.all()
            self._conclude(self.replica.announce_start(self.world.clock.now))

    def copy_disk(self) -> None:
        """What its operator does."""
        if self.is_whole():
            copy = (self.replica._incarnations.all()[self.index], deepcopy(self._rows))
            self._copies = [*self._copies[1 - COPIES_KEPT :], copy]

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
        self._is_copy = False
        self._rows = MemoryRows()

    def _conclude(self, sends):
        if self._is_copy and (self.is_whole() or self.replica._unfinished_startup.stage is not Stage.ASKING):
            raise Violation(f"{self.address} goes by an older copy of its data")
        self.store.commit()  # notes as well as changes
        super()._conclude(sends)
        oracles = self.world.oracles
        if self._counts_still and (self.is_whole() or self.replica._unfinished_startup.stage is Stage.REBUILDING):
            self._counts_still = False
            oracles.void(self.index)
        if self.index in oracles.forgotten:
            oracles.forgotten[self.index] = {obj for obj in oracles.objects if not self.knows(obj)}
            if not oracles.forgotten[self.index]:
                del oracles.forgotten[self.index]

    def on_called(self, link: Link) -> None:
        self.greet(link, self.replica.greeting())

    def dispatch(self, sends):
        super().dispatch(sends)
        changes = self.replica.changes()
        if changes:
            self.world.incarnations_noted(self)
        self.tell_clients(changes)


class DisksWorld(World):
    """Such a run."""

    SERVER = Forgetful
    LIAR = IncarnationLiar
    ANNOUNCE_EVERY_S = 0.3

    # ---- making it

    def _make_servers(self) -> None:
        self._noted: list[set[int]] = [{0} for _ in range(self.quorums.n)]
        """By server, all its incarnations that some benign server has noted."""
        super()._make_servers()
        self._forgetful = [server for server in self.servers if isinstance(server, Forgetful)]
        self._liars = [server for server in self.servers if isinstance(server, IncarnationLiar)]
        for server in self._forgetful:  # one that is late has no part in what the others have begun without it
            self.oracles.forgotten[server.index] = set(self.oracles.objects)
            self.clock.after(self.ANNOUNCE_EVERY_S, lambda server=server: self._announce_start(server))
        is_strained = len(self._liars) >= self.quorums.t or self._disks.random() < STRAINED
        self._lost_max = self.quorums.t - (0 if is_strained else len(self._liars))

    def _make_weather(self) -> None:
        super()._make_weather()
        # what servers say of each other's incarnations comes before what they say later, as over TCP
        self.network.weather = replace(self.network.weather, loss=0.0, reordering=False)
        self._disks = Random(f"{self.seed} disks")
        self._lost_every_s = self._disks.choice(LOST_EVERY_S)
        self.clock.after(self._disks.expovariate(1 / self._lost_every_s), self._lose_one)

    # ---- incarnations

    def incarnation_known_of(self, server: int) -> tuple[int, int]:
        """Return a server's latest incarnation that more servers of any quorum remember than can lie."""
        known = sorted([s.remembers(server) for s in self._forgetful], reverse=True)
        enough = self.quorums.n - self.quorums.q + self.quorums.b + self.quorums.t + 1  # the server itself has as well
        return known[enough - 1] if len(known) >= enough else UNKNOWN

    def incarnations_noted(self, server: Forgetful) -> None:
        """A liar has few incarnations, and a correct server no new one unless it has lost its data."""
        for whose, number in enumerate(server.replica._incarnations.numbers()):
            if number in self._noted[whose]:
                continue
            self._noted[whose].add(number)
            incarnations = len(self._noted[whose]) - 1
            owner = self.servers[whose]
            if isinstance(owner, IncarnationLiar):
                if number in owner.claimed:
                    self.effects.took_effect("own lives")
                self.seen["most lives of a liar"] = max(self.seen["most lives of a liar"], incarnations)
                if incarnations > incarnations_max(self.clock.now):
                    raise Violation(f"lives: s{whose} has had {incarnations} in {self.clock.now:.0f} s")
            elif whose not in self.oracles.reborn:
                raise Violation(f"lives: {server.address} has noted a new one of s{whose}, which has lost nothing")

    def _announce_start(self, server: Forgetful) -> None:
        if self._faults_on:
            server.copy_disk()
        server.announce_start()
        self.clock.after(self.ANNOUNCE_EVERY_S, lambda: self._announce_start(server))

    # ---- losing disks

    def _lose_one(self) -> None:
        if not self._faults_on:
            return
        lacking = [s for s in self._forgetful if s.is_faulty()]
        candidates = self._forgetful
        if len(lacking) >= self._lost_max:
            few = len(lacking) == self._lost_max  # more at the very beginning
            candidates = [s for s in lacking if few and self._disks.random() < AGAIN]
        self._call_truce(self._are_too_many_faulty() and self._disks.random() < self._lost_every_s / TRUCE_AFTER_S)
        if candidates:
            self._disks.choice(candidates).lose_disk()
            self.seen["disks lost beside b liars"] += len(self._liars) == self.quorums.b
        self.clock.after(self._disks.expovariate(1 / self._lost_every_s), self._lose_one)

    def _are_too_many_faulty(self) -> bool:
        return self.quorums.exceeds_faulty(mask_of(self._faulty()))

    def _call_truce(self, begins: bool) -> None:
        """It lasts for as long as more servers would be faulty without it than may be."""
        for liar in self._liars:
            liar.call_truce(begins or (liar.keeps_truce and self._are_too_many_faulty()))

    # ---- the end

    def _calm(self) -> None:
        """And no more than t servers are faulty any longer, for nothing is promised to go on otherwise."""
        super()._calm()
        clients = self.clients
        if self._are_too_many_faulty():
            self._call_truce(begins=True)
            self._wait_until(lambda: all(client.idle() or not client.up for client in clients), "clients are not done")
            self._have_all_rebuild()
            self.clients[0].crash()
        self.clients = clients
        self._call_truce(begins=False)

    def _conclude(self) -> None:
        """Whoever has lost something gets it back; in liveness mode clients must then do with those that have."""
        for client in self.clients:
            client.crash()
        self._calm()
        self._have_all_rebuild()
        self.clients[0].crash()
        if self._liars and self._disks.random() < REPLACED:
            self._replace(self._liars[0])
        if self.plan.mode == "liveness":
            self._stop_servers()
            self._complete_alone(self._newcomer(), self._tasks(self.chance))

    def _replace(self, liar: IncarnationLiar) -> None:
        """Its successor rebuilds all that is established, whatever the liar has had the others note of itself."""
        successor = liar.be_replaced()
        for server in self._forgetful:
            server.replica.renewed(liar.index)
            server.schedule_tick()
        self._wait_until(lambda: not liar.is_faulty(), "a liar's successor does not learn")
        for obj in self.objects:
            if self.oracles.is_dead(obj) and liar._stores[0]._is_reaped(obj):
                continue
            if not successor.store.history(obj).holds(self.oracles.established[obj][-1].src):
                raise Violation(f"disks: the successor of {liar.address} serves without having learnt {obj:x}")
        self.seen["liars replaced"] += 1

    def _have_all_rebuild(self) -> None:
        """A new client settles what was left half done, and that must be enough."""
        writes = [("increment" if obj in self.counters else "append", (obj,)) for obj in self.objects]
        self._complete_alone(self._newcomer(), writes)
        self._wait_until(lambda: not self._rebuilders(), "servers do not learn what they lack")

    def _rebuilders(self) -> dict[int, object]:
        """The servers that are to run and are not whole, with how far they are."""
        rebuilders = [s for s in self._forgetful if not s.is_stopped and not s.is_whole()]
        return {s.index: s.replica._startup.progress() for s in rebuilders}

    def _wait_until(self, is_so: Callable[[], bool], otherwise: str) -> None:
        since = self.clock.now
        while not is_so():
            if self.clock.now - since > WHOLE_WITHIN_S or not self.clock.step():
                raise Violation(f"disks: nobody is in the way, and {otherwise}: {self._rebuilders()}")
