"""A run in which mounts hold delegations, and now and then work in each other's directories (testing.md)."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from qunfs.delegation.holder import Mode
from qunfs.objects.ids import TOPOLOGY, is_valid
from tests.simulation.delegations_clients import Abuser, Folder, HomeWork, Mount
from tests.simulation.delegations_oracles import DelegationOracles, Witness, numbered_registry
from tests.simulation.files import CRED, FilesWorld
from tests.simulation.files_journal import FilesJournal
from tests.simulation.memory_journal import MemoryJournal
from tests.simulation.oracles import Violation
from tests.simulation.servers import READ_WRITE
from tests.simulation.world import ROGUES
from tests.support.file_work import Tree, TreeWork

HOLDERS: Final = (1, 2)
VISITOR: Final = 3
"""It has no directory of its own, and in most runs takes no leases."""
STEPS: Final = 14
DISTURBANCES_MAX: Final = 3
"""Too few to use up anybody's patience with a correct holder."""
DRAIN_S: Final = 40.0
"""For all that is under way when faults stop: a hoarder's share, leases that expire, and back-offs."""


class DelegationsWorld(FilesWorld):
    """Steps of work with faults in between; then faults stop, and everything must come to an end."""

    CLIENT = Mount
    oracles: DelegationOracles
    clients: list[Mount]

    # ---- making it

    def _make_oracles(self) -> None:
        self.registry = numbered_registry()
        self.oracles = DelegationOracles(self.quorums, self._choose_liars(), self.clock)
        for obj, rows in self.genesis.items():
            self.oracles.meet(obj, tuple(sorted(rows.items())))
        self.journal = FilesJournal(self.oracles, self.tree)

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

    def _make_servers(self) -> None:
        self.justification = Witness(self.oracles, self.quorums)
        super()._make_servers()

    def _grant_rights(self, correct: int) -> None:
        super()._grant_rights(correct)
        self.rights.update(dict.fromkeys((*HOLDERS, VISITOR), READ_WRITE))

    def _make_clients(self) -> None:
        self._incarnations, self._faults_on, self.rogues = 0, True, []
        self._disturbances = 0
        self._folders: dict[int, Folder] = {}
        self._gathers = self.chance.random() < 0.7
        is_abused = self.chance.random() < 0.35
        self.has_forged_passes = is_abused and self.chance.random() < 0.5
        self.clients = [Mount(self, index, 0, 0) for index in (*HOLDERS, VISITOR)]
        self.clients += [Abuser(self, ROGUES, 0, 0)] if is_abused else []

    # ---- what its parts ask

    def folder_of(self, index: int) -> Folder:
        """What a client's mount finds when it starts."""
        if index not in self._folders:
            chance, mode = self.chance, Mode.NONE
            if index in HOLDERS or (index == VISITOR and chance.random() < 0.3):
                mode = Mode.ASYNC if self._gathers and chance.random() < 0.8 else Mode.WRITE_THROUGH
            top = self.tree.directories[index if index in HOLDERS else 0]
            work = HomeWork(chance, CRED, Tree(top, top, top))
            self._folders[index] = Folder(mode, self._gathers, work, MemoryJournal(self._journal_fails))
        return self._folders[index]

    def _journal_fails(self, _records: Sequence[bytes]) -> bool:
        fails = self.chance_of("journal")
        self.seen["journal failures"] += fails
        return fails

    def more_work(self) -> bool:
        return self._faults_on

    def client_crashed(self, node: Mount) -> None:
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
        if not self._gathers and not self.has_forged_passes:
            self.journal.finish()
        self._sum_up()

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
        likelihood = 0.25 if holder.backlog.entries else 0.12 if holder.tenure.copies.has(work.tree.top) else 0.02
        if self._disturbances < DISTURBANCES_MAX and chance.random() < likelihood:
            self._disturbances += 1
            self._disturb(place, work)
        if chance.random() < 0.85:
            self._await_answers(self.clients[place])
            self._pass(10 * self.network.weather.delay_s)  # for a lease to be opened, or an object taken

    def _keep_changing(self, mount: Mount) -> None:
        """As tar does with each file."""
        files = sorted(filter(mount.client.tenure.copies.has, mount.folder.work.files))
        if files and self.chance.random() < 0.3:
            file = self.chance.choice(files)
            for _ in range(3):
                mount.chmod(file)
                self._pass(self.chance.choice((0.0, 0.0002, 0.031)))

    def _disturb(self, place: int, work: TreeWork) -> None:
        """Somebody works in a holder's directory, often just when that is in trouble."""
        chance, holder = self.chance, self.clients[place]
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
        visitor = chance.choice([*self.clients[:place], *self.clients[place + 1 :], self.clients[-1]])
        if isinstance(visitor, Abuser):
            visitor.abuse(holder)
        visitor.burst(self._work if chance.random() < 0.15 else work, chance.choice((1, 3)))
        if chance.random() < 0.6:
            self._await_answers(visitor)
            self.clients[place].read(2)
            self.clients[place].forget_recalls()

    def _kill(self, place: int, is_in_chain: bool) -> None:
        """At once, or when a chain has taken effect and the holder does not know yet."""
        owed, end = self.oracles.owed(self.clients[place].address.index), self.clock.now + 0.2
        while is_in_chain and owed and not owed[0].has_effect and self.clock.now < end:
            self.clock.step()
        self.client_crashed(self.clients[place])

    def _await_answers(self, client: Mount) -> None:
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
