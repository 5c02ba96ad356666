"""A run in which any servers start, in any order, with missing, swapped and old disks, and later get the right ones.

A server's *right* disk is the one that it last served with.  Nothing may be lost, and without a liar the cluster must
recover.  A liar may prevent that, but then salvage must find everything, and the cluster must recover once it stops.

While clients work, the wrong disks and the liars are fewer than a quorum.  At the end all disks may be wrong at once.
"""

from copy import deepcopy
from types import SimpleNamespace
from typing import Final

from qunfs.protocol.model.errors import StorageError
from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.replica.incarnation_numbering import UNKNOWN, Incarnation
from qunfs.protocol.replica.incarnation_tracking import note_name, read_note
from qunfs.protocol.replica.startup import Stage
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.layout import NOTE
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.disks import DisksWorld, Forgetful
from tests.simulation.oracles import Violation
from tests.simulation.salvage import check_salvage

KINDS: Final = ("right", "missing", "missing", "swapped", "old", "old")
WRONG_FOR_S: Final = (0.1, 0.5, 1.5, 4.0)


class Misbooted(Forgetful):
    """A benign server that is sometimes started with a wrong disk.  The oracles keep watching its right one."""

    def __init__(self, world, index, keys):
        self._wrong = False
        self._begun_on = None
        """The disk on which it has last begun an incarnation."""
        self.left: list[MemoryRows] = []
        """The disks that it has set aside or served with before."""
        super().__init__(world, index, keys)
        self.right = self._rows

    def _boot(self) -> None:
        super()._boot()
        self.last_ran_wrong = self._wrong  # Its replies from that disk still count after it has stopped.
        self.replica._startup._on_loss = self._begins_incarnation

    def _begins_incarnation(self) -> None:
        self._begun_on = self._rows
        self.world.incarnation_begun(self)

    def remembers(self, server: int) -> Incarnation:
        return read_note(SimpleNamespace(note=lambda name: self.right.get(NOTE + name) or b""), note_name(server))

    def is_faulty(self) -> bool:
        may_be_outdated = self._begun_on not in (None, self.right) and not self.is_whole()
        return self._wrong or may_be_outdated or super().is_faulty()

    def copy_disk(self) -> None:
        if not self._wrong:
            super().copy_disk()

    def old_disks(self) -> list[MemoryRows]:
        """Return the copies of its disk that all other right disks know to be old."""
        known = min(one.remembers(self.index) for one in self.world._forgetful if one is not self)
        return [rows for incarnation, rows in self._copies if UNKNOWN < incarnation < known]

    def start_with(self, rows: MemoryRows) -> None:
        """Stop, and start again after a while with this disk."""
        if self.up:
            self.crash()
        else:
            self.world.clock.after(self.chance.random(), self.restart)
        self._rows = rows
        self._wrong = rows is not self.right

    def restart(self) -> None:
        if not self._wrong:
            super().restart()
        elif not self.up:
            before = self.store, self.replica
            try:
                self._boot()
            except StorageError:
                self.store, self.replica = before
                self.world.seen["swapped disks refused"] += 1
            else:
                self.up = True

    def _begin_with_nothing(self) -> None:
        if not self._wrong and self._begun_on is None and not self.world.was_misled:
            raise Violation(f"disks: {self.address} takes its right disk for an older copy")
        self.world.seen["old disks set aside"] += 1
        self.left.append(self._rows)
        self.start_with(MemoryRows())

    def _conclude(self, sends):
        stage = self.replica._startup.stage
        world = self.world
        world.seen["waits for a disk"] += self.replica.lacks_data != ""
        if self._wrong and stage is not Stage.ASKING and self._begun_on is not self._rows:
            world.wrong_disk_passed(self)
        if self._wrong and world.was_misled and world.is_overwhelmed:  # The oracles know nothing of this disk.
            self.store.changes.clear()
            self.store.commit()
            self.dispatch(sends)
            self.schedule_tick()
            return
        if self._wrong and stage >= Stage.REBUILDING:
            self.left.append(self.right)
            self.right = self._rows
            self._wrong = False
            self._counts_still = True
            self.last_ran_wrong = False
            world.oracles.lost(self.index)
        super()._conclude(sends)


class BootsWorld(DisksWorld):
    """Such a run."""

    SERVER = Misbooted
    is_overwhelmed = False
    """Whether wrong disks and liars may form a quorum, which nothing can tell from a new or restored cluster."""
    was_misled = False
    _returned_at = 0.0

    def _lose_one(self) -> None:
        if not self._faults_on:
            return
        if self._rebuilders() and self._disks.random() < 0.8:
            self._call_truce(self._are_too_many_faulty())
            self.clock.after(0.5, self._lose_one)
        elif all(server.remembers(other.index) > UNKNOWN for server in self._forgetful for other in self._forgetful):
            self._call_truce(begins=False)
            self._misboot(self.quorums.q - 1 - len(self._liars))
            self.clock.after(self._returned_at - self.clock.now + self._lost_every_s, self._lose_one)
        else:
            self.clock.after(0.1, self._lose_one)

    def _misboot(self, most: int) -> None:
        """Schedule starts with wrong disks, and then with the right ones."""
        chance = self._disks
        seconds = self._disks.choice(WRONG_FOR_S)
        count = chance.choice((1, 2, 2, chance.randint(1, most), most))
        for server in chance.sample(self._forgetful, most if self._are_all_missing() else min(count, most)):
            self.clock.after(chance.random() * seconds / 2, lambda server=server: self._give_wrong_disk(server))
            self.clock.after(seconds + chance.random() * seconds, lambda server=server: server.start_with(server.right))
        self._returned_at = self.clock.now + 2 * seconds

    def _are_all_missing(self) -> bool:
        """Return whether all servers now start empty, which hardly ever happens by chance."""
        return self.is_overwhelmed and self.plan.seed % 25 == 24

    def _give_wrong_disk(self, server: Misbooted) -> None:
        chance = self._disks
        kind = self._disks.choice(KINDS)
        rows = MemoryRows()
        if self._are_all_missing():
            kind = "missing"
        if kind == "right":
            rows = server.right
        elif kind == "swapped":
            rows = deepcopy(chance.choice([one for one in self._forgetful if one is not server]).right)
        elif kind == "old" and (old := server.old_disks()):
            rows = deepcopy(chance.choice(old))
            self.seen["copies put back"] += 1
        self.trace(f"{server.address} gets a disk: {kind}")
        server.start_with(rows)

    def wrong_disk_passed(self, server: Misbooted) -> None:
        """Check that only a quorum of wrong disks and liars lets a server continue with a wrong disk."""
        wrong = [one.index for one in self.servers if one in self._liars or one._wrong or one.last_ran_wrong]
        if not (self.was_misled or (self.is_overwhelmed and self.quorums.contains_quorum(mask_of(wrong)))):
            raise Violation(f"disks: {server.address} continues with a wrong disk")
        self.seen["wrong disks passed"] += not self.was_misled
        self.was_misled = True

    def incarnation_begun(self, server: Misbooted) -> None:
        """Check that a server begins an incarnation only while the other correct ones leave space for that."""
        self.oracles.reborn.add(server.index)
        self.seen["incarnations begun"] += 1
        self.seen["incarnations begun beside b liars"] += len(self._liars) == self.quorums.b
        rebuilding = [one.index for one in self._forgetful if one is server or one.index in self.oracles.forgotten]
        if not self.was_misled and self.quorums.exceeds_faulty(mask_of(rebuilding)):
            raise Violation(f"disks: {server.address} gives up its disk, so that {rebuilding} are all without theirs")

    def _calm(self) -> None:
        self._faults_on = False
        self._pass(max(0.0, self._returned_at - self.clock.now))
        super()._calm()

    def _conclude(self) -> None:
        self._check_salvage()
        for client in self.clients:
            client.crash()
        self._calm()
        self._have_all_rebuild()
        self.clients[0].crash()
        self._overwhelm()

    def _overwhelm(self) -> None:
        """Start any number of servers with wrong disks while no client works, and then return the right ones."""
        self._pass(2 * self.ANNOUNCE_EVERY_S)
        self.is_overwhelmed = True
        self._misboot(len(self._forgetful))
        self._pass(self._returned_at - self.clock.now)
        self.is_overwhelmed = False
        self._check_salvage()
        # If b+1 servers have noted the starts of wrong disks, they refuse the right ones, and only salvage is left.
        if not (self.was_misled and len(self._liars) + self.quorums.n - self.quorums.q > self.quorums.b):
            self._call_truce(begins=True)
            self._have_all_rebuild()
            self.clients[0].crash()

    def _check_salvage(self) -> None:
        """Check that the right disks and what was set aside hold everything."""
        disks = {one.index: [one.right, *one.left] for one in self._forgetful}
        stores = {
            index: [VersionStore(rows, self.genesis, self.limits) for rows in deepcopy(disks[index])] for index in disks
        }
        if not check_salvage(self, stores | {liar.index: liar._stores for liar in self._liars}):
            raise Violation("disks: salvage finds too few current disks")
