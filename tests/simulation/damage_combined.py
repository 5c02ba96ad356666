"""Runs of ``damage`` with read leases, with reaping, with distant servers, on an idle cluster, or with wrong clocks.

With wrong clocks, liars forge no late times (docs/reference/known-limits.md, "Wrong clocks").
"""

from collections.abc import Callable
from typing import Final

from qunfs.protocol.model.history import Candidate, ReplicaHistory
from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.replica.incarnation_numbering import incarnation_after
from qunfs.protocol.store.layout import AT_REST, HEADER, key_of
from tests.simulation.clocks import DAY_S
from tests.simulation.damage import Damageable, DamageWorld
from tests.simulation.disks import WHOLE_WITHIN_S, DisksWorld
from tests.simulation.distant import DistantWorld
from tests.simulation.incarnation_liars import IncarnationLiar
from tests.simulation.oracles import Violation
from tests.simulation.read_leases import LeasedDisks
from tests.simulation.read_leases_nodes import Granting, usable
from tests.simulation.reaping import LedgerReaping
from tests.simulation.reaping_oracles import ReapingOracles
from tests.simulation.reaping_world import Sexton
from tests.simulation.watched import TakenOver
from tests.simulation.world import World

SETTLED_AFTER_S: Final = 3.0
"""The time after which the last messages of dead clients have had their effect."""
AHEAD_BY_S: Final = (300.0, 900.0, DAY_S, DAY_S, 365 * DAY_S)
CORRECTED_AFTER_S: Final = (0.0005, 0.003, 0.05)
"""The time from a moment at which repairs begin to the correction, so that it often meets their announcements."""
FUTURE_S: Final = 120.0
"""Bursts of repairs date no incarnation this far ahead."""


class _GrantingDamageable(Granting, Damageable):
    """A server that grants read leases, and whose rows go bad."""


class LeasedDamage(LeasedDisks, DamageWorld):
    """No lease may outlast the version that a repair replaces."""

    SERVER = _GrantingDamageable

    def _make_weather(self) -> None:
        super()._make_weather()
        self._damaged_every_s = 0.5

    def _damage(self, server: Damageable, obj: int) -> None:
        self.seen["leased objects damaged"] += any(obj in usable(one.client, one.lease_clock()) for one in self.clients)
        super()._damage(server, obj)


class _DamageableSexton(Sexton, Damageable):
    """A server that compresses and reaps objects, and whose rows go bad."""


class _RestorationOracles(ReapingOracles):
    def _may_make(self, record: Candidate, change: TakenOver) -> bool:
        """Allow points 1 and 3 of lost-data.md, "Restoring a replica's own state": a renewal as base, and a barrier."""
        new = change.new
        is_restored = new.barrier is not None and new.barrier.lt.client == 0 and record in (new.base, new.barrier)
        return is_restored or super()._may_make(record, change)


class ReapedDamage(LedgerReaping, DamageWorld):
    """Objects are compressed, removed and reaped while their rows go bad."""

    SERVER = _DamageableSexton
    ORACLES = _RestorationOracles
    ANNOUNCE_EVERY_S = DamageWorld.ANNOUNCE_EVERY_S

    def _damage(self, server: Damageable, obj: int) -> None:
        server.store.checkpoint()
        self.seen["compressed objects damaged"] += (server._rows.get(key_of(HEADER, obj)) or b"").startswith(AT_REST)
        self.seen["removed objects damaged"] += self.oracles.is_dead(obj)
        super()._damage(server, obj)


class DistantDamage(DistantWorld, DamageWorld):
    """Repairs must do with peers that are far away."""


class IdleDamage(DisksWorld):
    """When all clients have died, each object goes bad on one server.  Only a half-updated one may need a client."""

    SERVER = Damageable

    def _lose_one(self) -> None:
        """Lose no disk: a rebuild would need updates, which finish what the clients have left half done."""

    def _calm(self) -> None:
        if self._faults_on:
            for client in self.clients:
                client.crash()
            World._calm(self)
            self._call_truce(begins=True)
            self._pass(SETTLED_AFTER_S)
            for obj in self.objects:
                self._have_repaired(self._disks.choice(self._forgetful), obj)
            self._newcomer()
        super()._calm()

    def _have_repaired(self, server: Damageable, obj: int) -> None:
        may_wait = self._is_half_updated(server.index, obj)
        server.damage(obj)
        since = self.clock.now
        while not server.is_whole() and self.clock.now < since + WHOLE_WITHIN_S:
            self.clock.step()
        if server.is_whole():
            self.seen["idle repairs"] += 1
        elif may_wait:
            self.seen["idle repairs that wait for an update"] += 1
            self._have_all_rebuild()
            self.clients[0].crash()
        else:
            raise Violation(f"idle: {server.address} does not repair {self.name_of(obj)}: {self._shown(obj)}")

    def _shown(self, obj: int) -> dict[int, ReplicaHistory]:
        """Return a map from server to its history of an object.  Liars show theirs too, during the truce."""
        benign = {server: histories[obj] for server, histories in self.oracles.histories.items()}
        return benign | {liar.index: liar._stores[0].history(obj) for liar in self._liars}

    def _is_half_updated(self, server: int, obj: int) -> bool:
        """Return whether no record of the peers passes points 2 and 4 of lost-data.md, "Rebuilding"."""
        peers = {peer: history for peer, history in self._shown(obj).items() if peer != server}

        def showing(test: Callable[[ReplicaHistory], bool]) -> int:
            return mask_of([peer for peer, history in peers.items() if test(history)])

        def qualifies(shown: ReplicaHistory) -> bool:
            is_repairable = self.quorums.contains_repairable
            latest = shown.latest
            return (
                is_repairable(showing(lambda one: latest in one))
                and not is_repairable(showing(lambda one: one.latest.lt > latest.lt))
                and (latest == shown.head or self.quorums.contains_quorum(showing(lambda one: one.head == shown.head)))
            )

        return not any(map(qualifies, peers.values()))


class _PunctualLiar(IncarnationLiar):
    """A liar that forges no late times.  With a wrong date, they can block an object (known-limits.md)."""

    def _choose_character(self) -> None:
        super()._choose_character()
        self.vices = tuple("forge" if vice == "high" else vice for vice in self.vices)


class CorrectedDamage(DamageWorld):
    """All clocks are ahead at first.  A server that began an incarnation then must still repair afterwards."""

    LIAR = _PunctualLiar

    def _make_weather(self) -> None:
        super()._make_weather()
        self.clock.wrong_by_s = self._disks.choice(AHEAD_BY_S)
        mark_s = self.ANNOUNCE_EVERY_S * self._disks.randint(2, 8)
        self.clock.after(mark_s + self._disks.choice(CORRECTED_AFTER_S), self._correct_clocks)

    def _correct_clocks(self) -> None:
        if self.clock.wrong_by_s:
            self.trace("all clocks are corrected")
            self.seen["corrections during repairs"] += any(
                one.replica._startup.is_repairing() for one in self._forgetful
            )
            self.clock.wrong_by_s = 0.0

    def _calm(self) -> None:
        is_first = self._faults_on
        super()._calm()
        if is_first:
            clients = self.clients
            self._call_truce(begins=True)
            self._wait_until(lambda: all(client.idle() or not client.up for client in clients), "clients are not done")
            self._repair_once_more()
            self.clients = clients
            self._call_truce(begins=False)

    def _repair_once_more(self) -> None:
        """Damage a server whose incarnation is dated in the future, since a short run may not have."""
        self._have_all_rebuild()
        self.clients[0].crash()
        self._correct_clocks()
        soon = incarnation_after(0, self.clock.wall_ns(FUTURE_S))
        if ahead := [one for one in self._forgetful if one.replica._startup._incarnation.number > soon]:
            self._damage(self._disks.choice(ahead), self._disks.choice(self.objects))
            self._have_all_rebuild()
            self.clients[0].crash()
            self.seen["repairs after an incarnation in the future"] += 1
