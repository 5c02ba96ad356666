"""Runs with reaping: of ledgers while disks are lost, or of files and directories.  Clients go on naming the dead."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.errors import OutcomeUnknown
from tests.simulation.disks import DisksWorld, Forgetful
from tests.simulation.files import FilesClient, FilesWorld
from tests.simulation.files_journal import TreeOracles
from tests.simulation.files_rogue import FilesRogue
from tests.simulation.journal import Journal
from tests.simulation.reaping_clients import GraveRobber, Mourner, lose_answer
from tests.simulation.reaping_liars import GraveLiar, TombstoneAndIncarnationLiar
from tests.simulation.reaping_oracles import ReapingOracles
from tests.simulation.reaping_world import Reaping, Sexton
from tests.simulation.world import Plan, World

OF_FILES: Final = 5
"""Every fifth seed runs on a file system."""
LOSING: Final = 0.7
"""The share of runs on ledgers in which disks are lost."""


def with_reaping(plan: Plan, trace: Callable[[str], None] | None = None) -> World:
    """The run of a seed."""
    return (LedgerReaping if plan.seed % OF_FILES else FileReaping)(plan, trace)


class ForgetfulSexton(Sexton, Forgetful):
    """A benign server that may lose its disk as well."""


class LedgerReaping(Reaping, DisksWorld):
    """At the end a lone client must get an answer about every ledger, and every server must be whole."""

    CLIENT = Mourner
    ROGUE = GraveRobber
    LIAR = TombstoneAndIncarnationLiar
    SERVER = ForgetfulSexton
    ORACLES = ReapingOracles
    ANNOUNCE_EVERY_S = 3.0

    def _make_objects(self) -> None:
        chance = self.chance
        self.objects = self.ledgers = sorted(chance.getrandbits(61) + 1 for _ in range(chance.choice((3, 4, 5, 6))))
        self.counters = []
        self.immortals = chance.sample(self.ledgers, chance.choice((1, 1, 2)))

    def _make_oracles(self) -> None:
        self.oracles = self.ORACLES(self.quorums, self.objects, self._choose_liars())
        self.journal = Journal(self.oracles, ())

    def _make_servers(self) -> None:
        super()._make_servers()
        if self.plan.levels or self._graves.random() >= LOSING:
            self._lost_max = 0

    def _tasks(self, chance: Random) -> Sequence[tuple[Any, ...]]:
        tasks = [(chance.choice(("append", "append", "fetch")), (obj,)) for obj in self.objects]
        tasks += [(what, tuple(sorted(chance.sample(self.objects, 2)))) for what in ("append", "fetch")]
        living = tuple(obj for obj in self.objects if not self.oracles.is_dead(obj))
        return [*chance.sample(tasks, len(tasks)), ("append", living)]

    def _have_all_rebuild(self) -> None:
        super()._have_all_rebuild()
        if not any(liar.keeps_truce for liar in self._liars):
            self._have_all_reap(all_named=True)
            for rogue in self.rogues:
                rogue.exhume_all()
            self._wait(1.0)


class _TreeAndReapingOracles(ReapingOracles, TreeOracles):
    """Both."""


class _FilesMourner(FilesClient):
    def __init__(self, world, index, incarnation, loops, read_only=False):
        super().__init__(world, index, incarnation, loops, read_only)
        self.skew_s *= world.skews

    def _complete(self, completion: Completion) -> None:
        if not isinstance(completion.error, OutcomeUnknown):
            super()._complete(completion)
            return
        procedure, running, asked = self._running.pop(completion.ticket)
        running.close()
        lose_answer(self, procedure.name, asked.home)
        self.world.clock.after(self.chance.expovariate(1 / self.world.think_s), self._next)


class _FilesRobber(FilesRogue):
    def rob(self) -> None:
        """Send old requests again."""
        self._deed = "replay"
        for target, payload in self.chance.sample(self._sent, min(len(self._sent), self.world.quorums.n)):
            self._send(target, payload)


class FileReaping(Reaping, FilesWorld):
    """The methods of the namespace must answer about reaped objects as the model does about removed ones."""

    CLIENT = _FilesMourner
    ROGUE = _FilesRobber
    LIAR = GraveLiar
    SERVER = Sexton
    ORACLES = _TreeAndReapingOracles

    def _conclude(self) -> None:
        """The last reader, and a client after it, meet the tombstones."""
        super()._conclude()
        self._have_all_reap(all_named=False)
        self._complete_alone(self.clients[0], self._tasks(self.chance))
