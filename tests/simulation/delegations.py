"""A run in which mounts hold delegations, and now and then work in each other's directories.

Holders are stalled, cut off or killed while others read.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import Final

from qunfs.client.delegation.caching_client import Mode
from qunfs.objects.ids import TOPOLOGY, is_valid
from tests.simulation.delegations_clients import Abuser, DelegationClient, Folder, HomeWork
from tests.simulation.delegations_liars import LeaseLiar, Pest
from tests.simulation.delegations_oracles import DelegationOracles, numbered_registry
from tests.simulation.delegations_readers import ReaderOracle, ReadersJournal
from tests.simulation.files import CRED, FilesWorld
from tests.simulation.oracles import Violation
from tests.simulation.servers import READ_ONLY, READ_WRITE
from tests.simulation.world import ROGUES
from tests.support.file_work import Tree, TreeWork
from tests.support.memory_journal import MemoryJournal

HOLDERS: Final = (1, 2)
VISITOR: Final = 3
"""It has no directory of its own, and in most runs takes no leases."""
READER: Final = 4
"""It may only read."""
PEST: Final = ROGUES + 1
STEPS: Final = 14
WATCHES_MAX: Final = 2
DISTURBANCES_MAX: Final = 3
"""Too few to use up anybody's patience with a correct holder."""
DRAIN_S: Final = 40.0
"""For all that is under way when faults stop: a hoarder's share, leases that expire, and back-offs."""


class DelegationsWorld(FilesWorld):
    """Steps of work with faults in between; then faults stop, and everything must come to an end."""

    CLIENT = DelegationClient
    LIAR = LeaseLiar
    oracles: DelegationOracles
    journal: ReadersJournal
    clients: list[DelegationClient]

    # ---- making it

    def _make_oracles(self) -> None:
        self.registry = numbered_registry()
        self.oracles = DelegationOracles(self.quorums, self._choose_liars(), self.clock)
        for obj, rows in self.genesis.items():
            self.oracles.meet(obj, tuple(sorted(rows.items())))
        self.journal = ReadersJournal(self.oracles, self.tree)
        self.readers = ReaderOracle(self.oracles)

    def _make_weather(self) -> None:
        """Milder than usual, since these runs last for seconds and leases must come about."""
        super()._make_weather()
        weather = self.network.weather
        self.network.weather = replace(
            weather, delay_s=min(weather.delay_s, 0.005), loss=weather.loss / 5, straggling=weather.straggling / 5
        )
        self._fault_every_s = 0.1
        self.rates["crash of client"] /= 20
        self.rates["server crash"] /= 2
        self.rates["crash in batch"] /= 5
        self.rates["crash after commit"] /= 5
        self.rates["cancellation"] = self.chance.choice((0, 0, 0.1, 0.3))
        self.rates["journal"] = self.chance.choice((0, 0, 0.05, 0.4))

    def _grant_rights(self, correct: int) -> None:
        super()._grant_rights(correct)
        self.rights.update(dict.fromkeys((*HOLDERS, VISITOR), READ_WRITE))
        self.rights.update(dict.fromkeys((READER, PEST), READ_ONLY))

    def _make_clients(self) -> None:
        self._incarnations = 0
        self._faults_on = True
        self.rogues = []
        self._disturbances = self._watches = 0
        self._folders: dict[int, Folder] = {}
        self._gathers = self.chance.random() < 0.7
        is_abused = self.chance.random() < 0.35
        self.has_forged_passes = is_abused and self.chance.random() < 0.5
        self.clients = [self.CLIENT(self, index, 0, 0) for index in (*HOLDERS, VISITOR)]
        self.clients += [Abuser(self, ROGUES, 0, 0)] if is_abused else []
        self._writers = len(self.clients)
        """The first so many clients may write.  The reader follows them."""
        self.clients.append(self.CLIENT(self, READER, 0, 0))
        self.clients += [Pest(self, PEST, 0, 0)] if self._gathers and self.chance.random() < 0.3 else []

    # ---- what its parts ask

    @property
    def reader(self) -> DelegationClient:
        return self.clients[self._writers]

    def folder_of(self, index: int) -> Folder:
        """What a client's mount finds when it starts."""
        if index not in self._folders:
            chance = self.chance
            mode = Mode.NONE
            if index in HOLDERS or (index == VISITOR and chance.random() < 0.3):
                mode = Mode.ASYNC if self._gathers and chance.random() < 0.8 else Mode.WRITE_THROUGH
            top = self.tree.directories[index if index in HOLDERS else 0]
            work = HomeWork(chance, CRED, Tree(top, top, top))
            self._folders[index] = Folder(mode, work, MemoryJournal(self._journal_fails))
        return self._folders[index]

    def _journal_fails(self, _records: Sequence[bytes]) -> bool:
        fails = self.chance_of("journal")
        self.seen["journal failures"] += fails
        return fails

    def more_work(self) -> bool:
        return self._faults_on

    def client_crashed(self, node: DelegationClient) -> None:
        node.crash()
        self._incarnations += 1
        if self._incarnations >= 2:  # each dead lease costs patience
            self.rates["crash of client"] = 0
        successor = type(node)(self, node.address.index, self._incarnations, 0)
        self.clients[self.clients.index(node)] = successor
        self.clock.after(self.chance.choice((0.01, 0.01, 3.0)), successor.start)

    def name_of(self, obj: int) -> str:
        return super().name_of(obj) if is_valid(obj) or obj == TOPOLOGY else f"L{self.oracles.objects.index(obj)}"

    # ---- running it

    def run(self) -> None:
        for client in self.clients:
            self.trace(f"{client.address} delegates: {client.folder.mode.value}")
            client.start()
        self.clock.after(self._fault_every_s, self._fault)
        for _ in range(STEPS):
            self._step()
        self._drain()
        for index, folder in self._folders.items():
            log = "\n".join(folder.log)
            self.oracles.check_told(index, log.count("was acknowledged and"), log.count("has taken the name"))
        if self._has_one_order():
            self.journal.finish()
            self.seen["histories with write-back searched"] += self.oracles.seen["reads of what was queued"] > 0
        self._sum_up()

    def _has_one_order(self) -> bool:
        """Return whether every acknowledged update has taken effect, and before those that others made after it."""
        was_overtaken = any(asked.is_overtaken or asked.is_forgotten for asked in self.oracles.asked.values())
        return not (self.has_forged_passes or was_overtaken or self.oracles.owed())

    def _step(self) -> None:
        chance = self.chance
        place = chance.choice((0, 0, 0, 1))
        work = self.clients[place].folder.work
        self.clients[place].burst(work, chance.choice((1, 2, 4)))
        if self.chance_of("cancellation"):
            self.clock.after(4 * self.network.delay(), self.clients[place].cancel)
        self._pass(chance.choice((0.0, 0.002, 0.02, 0.031)))
        self.clients[place].go_on_alone(chance.choice((0, 3, 6)))
        self._keep_changing(self.clients[place])
        holder = self.clients[place].client
        if holder.backlog.entries:
            likelihood = 0.25
        elif holder.lifecycle.copies.has(work.tree.top):
            likelihood = 0.12
        else:
            likelihood = 0.02
        if self._disturbances < DISTURBANCES_MAX and chance.random() < likelihood:
            self._disturbances += 1
            self._disturb(place, work)
        elif self._watches < WATCHES_MAX and holder.backlog.entries and chance.random() < 0.5:
            self._watches += 1
            self._watch(place)
        if chance.random() < 0.85:
            self._await_answers(self.clients[place])
            self._pass(10 * self.network.weather.delay_s)  # for a lease to be opened, or an object taken

    def _keep_changing(self, mount: DelegationClient) -> None:
        """As tar does with each file."""
        files = sorted(filter(mount.client.lifecycle.copies.has, mount.folder.work.files))
        if files and self.chance.random() < 0.3:
            file = self.chance.choice(files)
            for _ in range(3):
                mount.chmod(file)
                self._pass(self.chance.choice((0.0, 0.0002, 0.031)))

    def _watch(self, place: int) -> None:
        """Somebody reads what a holder has just acknowledged, again and again while that goes on working."""
        chance = self.chance
        at = chance.choice((1 - place, len(HOLDERS), self._writers, self._writers))
        if isinstance(self.clients[-1], Pest):
            self.clients[-1].pester(self.clients[place].client.lifecycle.lease)
        for _ in range(chance.choice((1, 3, 5))):
            self._look(self.clients[at], place)
            if chance.random() < 0.8:
                self._await_answers(self.clients[at])
            self._change(self.clients[place])
            self._await_answers(self.clients[place])
            self._pass(chance.choice((0.0, 0.0, 6 * self.network.weather.delay_s, 0.04)))
            self._change(self.clients[place])

    def _change(self, mount: DelegationClient) -> None:
        files = sorted(filter(mount.client.lifecycle.copies.has, mount.folder.work.files))
        if files and self.chance.random() < 0.7:
            mount.chmod(self.chance.choice(files))
        else:
            mount.burst(mount.folder.work, 1)

    def _look(self, reader: DelegationClient, place: int) -> None:
        """Have a client read what a holder has acknowledged last."""
        index = self.clients[place].address.index
        done = [asked for asked in self.oracles.asked.values() if asked.client == index and asked.acknowledged < inf]
        if done:
            call = done[-1].call
            reader.look_at([obj for obj, _ in call.objects if obj != TOPOLOGY and obj not in call.fresh])

    def _disturb(self, place: int, work: TreeWork) -> None:
        """Somebody works in a holder's directory, often just when that is in trouble."""
        chance = self.chance
        holder = self.clients[place]
        dice = chance.random()
        if dice < 0.4:
            holder.stall(chance.choice((0.5, 1.9, 2.4, 3.0)), is_suspended=dice < 0.2)
        elif dice < 0.65:
            self._kill(place, is_in_chain=chance.random() < 0.5)
        elif dice < 0.8:
            is_deaf = chance.random() < 0.5
            for server in self.servers:
                ends = (server.address, holder.address) if is_deaf else (holder.address, server.address)
                self.network.block(*ends, chance.choice((1.0, 3.0)))
        elif dice < 0.95:
            holder.delay_queue(chance.choice((2.5, 4.0)))
        writers = self.clients[: self._writers]
        visitor = chance.choice([*writers[:place], *writers[place + 1 :], writers[-1]])
        if isinstance(visitor, Abuser):
            visitor.abuse(holder)
        if chance.random() < 0.4:
            self._look(self.reader, place)
        visitor.burst(self._work if chance.random() < 0.15 else work, chance.choice((1, 3)))
        if chance.random() < 0.6:
            self._await_answers(visitor)
            self.clients[place].read(2)
            self.clients[place].forget_recalls()

    def _kill(self, place: int, is_in_chain: bool) -> None:
        """At once, or when a chain has taken effect and the holder does not know yet."""
        owed = self.oracles.owed(self.clients[place].address.index)
        end = self.clock.now + 0.2
        while is_in_chain and owed and not owed[0].has_effect and self.clock.now < end:
            self.clock.step()
        self.client_crashed(self.clients[place])

    def _await_answers(self, client: DelegationClient) -> None:
        end = self.clock.now + 3.0
        while client.up and client.procedures() and self.clock.now < end:
            self.clock.step()

    def _drain(self) -> None:
        self.trace("faults stop")
        since = self.clock.now
        self._calm()
        if self.plan.mode == "liveness":
            self._stop_servers()
        for client in self.clients:
            while not client.idle():
                if self.clock.now > since + DRAIN_S or not self.clock.step():
                    raise Violation(
                        f"liveness: {client.address} is not done with {client.under_way() or 'its backlog'}"
                    )
        self.seen["longest wait in ms"] = round(1000 * (self.clock.now - since))
