"""A run of ``disks`` in which rows are also damaged, on any number of servers at once, beside the liars.

At most t servers lack any one object at a time.
"""

from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import Candidate
from qunfs.protocol.store.layout import HEADER, key_of
from tests.simulation.disks import DisksWorld, Forgetful
from tests.simulation.oracles import Violation
from tests.simulation.world import World

DAMAGED_EVERY_S: Final = (0.02, 0.1, 0.5)
LOSES_DISKS: Final = 0.3
"""The share of runs in which whole disks are lost too."""


class Damageable(Forgetful):
    """A benign server whose rows go bad."""

    _unsaid: frozenset[Candidate] = frozenset()
    """The records that it has forgotten, and whose acceptance counts until its new incarnation is confirmed."""

    def _boot(self) -> None:
        super()._boot()
        self._repairs = 0

    def damage(self, obj: int) -> None:
        """Spoil an object's header, and have the store read it."""
        self.store.checkpoint()
        self._rows.put(key_of(HEADER, obj), b"short")
        self.store._forget_object(obj)
        try:
            self.store.history(obj)
        except ObjectDamaged:
            self.store.commit()
        else:
            raise Violation(f"damage: {self.address} serves {obj:x} from a bad row")
        self.world.oracles.damaged(self.index, obj)
        self.world.trace(f"{self.address} has a bad row of {obj:x}")

    def is_whole(self) -> bool:
        return super().is_whole() and not self.store.damaged

    def knows(self, obj: int) -> bool:
        return obj not in self.store.damaged and super().knows(obj)

    def has_rows(self, obj: int) -> bool:
        """Return whether it serves an object, and has not reaped it."""
        return obj not in self.world.oracles.reaped[self.index] and self.knows(obj)

    def announce_start(self) -> None:
        super().announce_start()
        if self.up and self.store.damaged:
            self._conclude(self.replica._repair_damage(self.world.clock.now, self.world.clock.wall_ns(self.skew_s)))

    def crash(self) -> None:
        self.world.seen["crashes during repairs"] += self.replica._startup.is_repairing()
        super().crash()

    def _conclude(self, sends):
        if self.replica.counters["damage_repairs"] > self._repairs:
            self._repairs += 1
            self._unsaid |= self.world.oracles.forgotten_with(self.index, set(self.store.damaged))
        if self._unsaid and self.world.quorums.contains_quorum(self.replica._startup._hosts):
            self.world.oracles.void(self.index, self._unsaid)
            self._unsaid = frozenset()
        self.world.seen["repairs held up by siblings"] += bool(self.replica._startup.rebuild._siblings.awaited)
        super()._conclude(sends)


class DamageWorld(DisksWorld):
    """Such a run."""

    SERVER = Damageable

    def _make_weather(self) -> None:
        super()._make_weather()
        self._loses_disks = self._disks.random() < LOSES_DISKS
        self._damaged_every_s = self._disks.choice(DAMAGED_EVERY_S)
        self.clock.after(self._damaged_every_s, self._damage_one)

    def _lose_one(self) -> None:
        if self._loses_disks:
            super()._lose_one()

    def _damage_one(self) -> None:
        if not self._faults_on:
            return
        server = self._disks.choice(self._forgetful)
        obj = self._disks.choice(self.objects)
        lacking = [s for s in self._forgetful if s.is_stopped or obj in self.oracles.forgotten.get(s.index, ())]
        is_used = len(self.oracles.established[obj]) > 1 or self._disks.random() < self._damaged_every_s
        if is_used and len(lacking) < self.quorums.t and server.up and server.has_rows(obj):
            self._damage(server, obj)
            is_hard = len(self.oracles.forgotten) > self.quorums.t and len(self._liars) == self.quorums.b
            self.seen["damage on more than t servers beside b liars"] += is_hard
        self._call_truce(self._are_too_many_faulty() and self._disks.random() < self._damaged_every_s)
        self.clock.after(self._disks.expovariate(1 / self._damaged_every_s), self._damage_one)

    def _damage(self, server: Damageable, obj: int) -> None:
        server.damage(obj)
        self.seen["rows damaged"] += 1

    def _calm(self) -> None:
        """First update each object by itself, as ``qunfs rebuild`` does: operations on several may lack a quorum."""
        World._calm(self)
        if len(self.oracles.forgotten) > self.quorums.t:
            self._call_truce(begins=True)
            clients = self.clients
            operator = self._newcomer()
            for obj in self.objects:
                operator.submit("increment" if obj in self.counters else "append", (obj,))
            self._wait_until(operator.idle, "the updates of single objects are not done")
            operator.crash()
            self.clients = clients
        super()._calm()
