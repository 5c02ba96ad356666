"""A file system with two volumes, and a cluster file that reaches the replicas at different times.

An unconfined client works everywhere and moves the volumes' top directories.  Correct confined clients work inside, and
must never be refused.  :mod:`tests.simulation.volumes_oracles` states what malevolent ones must not achieve.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, Final

from qunfs.nfs.calls import parse_answer
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT, TOPOLOGY, is_directory
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import ZERO
from qunfs.protocol.model.messages import Adopt, Query, QueryReply, Status, Update, UpdateReply
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.admission import Rights
from qunfs.protocol.replica.state_machine import Origin, Send
from qunfs.server.wrong_answers import objects_of
from tests.simulation.clients import REDIAL_FIRST_S
from tests.simulation.files import CRED, Core, FilesClient, FilesWorld
from tests.simulation.oracles import Violation
from tests.simulation.servers import READ_WRITE, BenignServer
from tests.simulation.volumes_oracles import VolumeJournal, VolumeOracles
from tests.simulation.volumes_rogue import Accomplice, ConfinedRogue
from tests.simulation.watched import Change, VersionAdded, WatchedReplica, replies_to
from tests.simulation.world import ISOLATED, ROGUES
from tests.support.file_work import HOW, Drawn, Tree, TreeWork, make_tree, status_of

UNCONFINED: Final = 1
TOP_NAMES: Final = ("ann", "bob", "moved")
OPERATIONS: Final = 12


class VolumeWork(TreeWork):
    """A generator of operations within one volume, or outside all of them if ``volume`` is 0."""

    def __init__(self, world: VolumesWorld, volume: int, tree: Tree) -> None:
        super().__init__(Random(f"{world.seed} work {volume}"), CRED, tree)
        self._world = world
        self._volume = volume

    def heard_of(self, objects: Iterable[int]) -> None:
        super().heard_of(obj for obj in objects if self._world.oracles.volume_of.get(obj) == self._volume)

    def draw_crossing(self, other: VolumeWork) -> Drawn:
        """Return a link or rename across a volume's boundary."""
        file = self.chance.choice(sorted(self.files))
        where = other._somewhere()
        if self.chance.random() < 0.5:
            return self._simple("link", (file, where, "c"), lambda s: s.link(CRED, file, where, b"c"))
        return _rename(self._entry("rename"), (where, self._some_name()), self.chance.choice(HOW))

    def draw_move_of_top(self) -> Drawn:
        """Return a rename of a top directory into this generator's part of the tree."""
        places = sorted((where, name) for where, name, _ in self._world.oracles.tree()[1] if name in TOP_NAMES)
        target = (self._somewhere(), self.chance.choice(TOP_NAMES))
        return _rename(self.chance.choice(places), target, "exchange" if target in places else "noreplace")


def _rename(source: tuple[int, str], target: tuple[int, str], how: str) -> Drawn:
    async def procedure(service: MetadataService) -> tuple[Any, Any]:
        got = await service.rename(CRED, source[0], source[1].encode(), target[0], target[1].encode(), HOW.index(how))
        told = status_of(got.unfit or got.status)
        return (source, target, how, told), told

    return Drawn("rename", (source, target, how), procedure)


class ConfinedCore(Core):
    """A core that tells the service which private ids and which root to use."""

    index = None
    volume = 0

    def __init__(self, index: int, volume: int) -> None:
        self.index = index
        self.volume = volume


class VolumeClient(FilesClient):
    """A correct client, confined or not."""

    world: VolumesWorld

    def _core(self) -> Core:
        volume = self.world.rights[self.address.index].volume
        # A plain core creates objects under ids that are not private, as older clients do.
        return ConfinedCore(self.address.index, volume) if volume or self.chance.random() < 0.5 else Core()

    def submit_random(self) -> None:
        self.submit(self.world.draw(self.address.index, self.chance))

    def _dial(self, server: int) -> None:
        if self.address.index in self.world.servers[server].known_rights():
            super()._dial(server)
        elif self.up:  # A real server refuses the handshake of a client that it does not know.
            self.world.seen["connections of unknown clients"] += 1
            self.world.clock.after(REDIAL_FIRST_S, partial(self._dial, server))


class ObservedReplica(WatchedReplica):
    """A replica that reports every step, including those that resume a waiting request."""

    observe: Callable[[Origin, bytes, Sequence[Change], Sequence[Send]], None]

    def _step(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        before = len(self._changes_of.changes)
        if origin.is_server or origin.principal in self._rights:
            sends = super()._step(origin, payload, now, wall_ns)
        else:  # The usual oracle would insist that a justified repair is accepted.
            sends = super(WatchedReplica, self).step(origin, payload, now, wall_ns)
            if self._changes_of.changes[before:]:
                raise Violation(f"admission: s{self.server} obeyed c{origin.principal}, which it does not know")
        self.observe(origin, payload, self._changes_of.changes[before:], sends)
        return sends


class VolumeServer(BenignServer):
    """A correct server with its own copy of the cluster file."""

    REPLICA = ObservedReplica
    world: VolumesWorld
    replica: ObservedReplica

    def known_rights(self) -> Mapping[int, Rights]:
        return self.world.rights_at[self.index]

    def _boot(self) -> None:
        super()._boot()
        self.replica.observe = self._observe

    def _observe(self, origin: Origin, payload: bytes, changes: Sequence[Change], sends: Sequence[Send]) -> None:
        oracles = self.world.oracles
        client = origin.principal
        if changes:
            oracles.check_versions([(c.obj, c.lt, c.state) for c in changes if isinstance(c, VersionAdded)])
        sends = replies_to(origin, payload, sends)
        if origin.is_server or client not in oracles.confined or not sends:
            return
        rights = self.known_rights().get(client)
        is_stale = rights is not None and not rights.volume
        oracles.seen["requests of unknown clients"] += rights is None
        _, message = parse_to_server_untrusted(payload, client)
        _, reply = parse_reply_untrusted(sends[0].payload, objects_of(message), self.world.quorums.n)
        if isinstance(message, Query) and isinstance(reply, QueryReply):
            for item, result in zip(message.items, reply.results, strict=True):
                oracles.check_query(self.index, client, is_stale, item, result)
        elif isinstance(message, Update) and isinstance(reply, UpdateReply):
            oracles.check_update(self.index, client, is_stale, message.request, reply, bool(changes))
        elif isinstance(message, Adopt) and isinstance(reply, UpdateReply):
            oracles.check_repair(self.index, client, message.record, reply)
        if client < ROGUES and isinstance(reply, UpdateReply) and reply.status is Status.ACCEPTED:
            volumes = [oracles.volume_of.get(obj) for obj in objects_of(message)[0]]
            oracles.seen["repairs outside by correct clients"] += 0 in volumes


class VolumesWorld(FilesWorld):
    """A short run in which each volume, and the rest of the tree, begins with two directories and a file."""

    CLIENT = VolumeClient
    ROGUE = ConfinedRogue
    LIAR = Accomplice
    SERVER = VolumeServer
    ORACLES = VolumeOracles
    oracles: VolumeOracles
    journal: VolumeJournal

    async def _make_tree(self, service: MetadataService) -> Tree:
        self._tops = [(await service.mkdir(CRED, ROOT, name.encode())).obj for name in TOP_NAMES[:2]]
        self._works: dict[int, VolumeWork] = {}
        for volume in (0, *self._tops):
            if volume:
                await service.make_volume(CRED, volume)
            work = self._works[volume] = VolumeWork(self, volume, await make_tree(service, CRED, volume or ROOT))
            file = await service.create(CRED, work.tree.top, b"a", createmode3.GUARDED, sattr3(mode=0o600))
            work.files.add(file.obj)
            work.entries.append((work.tree.top, "a"))
        return self._works[0].tree

    def _make_oracles(self) -> None:
        super()._make_oracles()
        oracles = self.oracles
        (ann, bob) = self._tops
        oracles.volume_of.update({ann: ann, bob: bob})
        oracles.confined = {2: ann, 3: self.chance.choice(self._tops), ROGUES: ann, ROGUES + 1: bob}
        oracles.check_versions([(obj, ZERO.lt, oracles.states[obj, ZERO.lt]) for obj in self.genesis])
        self.journal = VolumeJournal(oracles, self.tree)

    def _make_weather(self) -> None:
        super()._make_weather()
        self.rates["rogue"] = 0  # Attacks follow the clients' progress instead, which bounds the length of a run.

    def _grant_rights(self, correct: int) -> None:
        chance = self.chance
        oracles = self.oracles
        self._reader = None
        self.rights = dict.fromkeys((UNCONFINED, ISOLATED), READ_WRITE)
        old = self.rights | {client: READ_WRITE for client in oracles.confined if chance.random() < 0.7}
        self.rights |= {client: replace(READ_WRITE, volume=top) for client, top in oracles.confined.items()}
        enough = max(1, self.quorums.r - len(oracles.malevolent))
        late = chance.sample(oracles.benign, chance.choice((0, 0, enough - 1, enough - 1, enough, len(oracles.benign))))
        self.rights_at = {server: dict(old if server in late else self.rights) for server in oracles.benign}
        oracles.rights_at = self.rights_at
        for server in late:
            self.clock.after(chance.choice((0.1, 0.5, 1.0)) * chance.random(), partial(self._reload, server))

    def _reload(self, server: int) -> None:
        if self.rights_at[server] != self.rights:
            self.trace(f"s{server} reads the new cluster file")
            self.seen["reloads under load"] += self.more_work()
            self.rights_at[server].update(self.rights)

    def _make_clients(self) -> None:
        self._correct = self.chance.choice((3, 4))
        super()._make_clients()
        self.clients = [self.CLIENT(self, index, 0, self._loops) for index in range(1, self._correct)]
        self.rogues = [self.ROGUE(self, index) for index in (ROGUES, ROGUES + 1)]
        self._operations_wanted = OPERATIONS

    @property
    def objects(self) -> list[int]:  # type: ignore[override]
        return sorted({ROOT, TOPOLOGY, *self._tops, *self.oracles.objects[-2:]})

    def draw(self, client: int, chance: Random) -> Drawn:
        """Return a correct client's next procedure, and schedule an attack to run beside it."""
        self.clock.after(chance.expovariate(0.2 / self.network.weather.delay_s), self._attack)
        if volume := self.rights[client].volume:
            return self._works[volume].draw()
        dice = chance.random()
        (one, other) = chance.sample(list(self._works.values()), 2)
        if dice < 0.35:
            return (self._works[0] if dice < 0.3 else one).draw_move_of_top()
        return one.draw_crossing(other) if dice < 0.5 else one.draw()

    def _attack(self) -> None:
        if self._faults_on:
            self._fault_chance.choice(self.rogues).act()

    def note(self, call: Call, answer: bytes) -> None:
        super().note(call, answer)
        if call.method == "dir.rename" and (reply := parse_answer(answer)).ok:
            self.seen["top directories renamed"] += reply.result[0] in self._tops

    def _calm(self) -> None:
        super()._calm()
        for server in self.rights_at:
            self._reload(server)

    def _tasks(self, chance: Random) -> Sequence[tuple[Any, ...]]:
        (client,) = self.clients
        return [(self.draw(client.address.index, chance),) for _ in range(3)]

    def _conclude(self) -> None:
        """Read every directory and file with an unfinished update, so that repairs complete all that they can."""
        if self.plan.mode == "safety":
            self._calm()
            for client in self.clients:
                client.crash()
            self._newcomer()
        oracles = self.oracles
        work = self._work
        unfinished = [
            obj
            for obj in oracles.volume_of
            if any(held[obj].head.src > oracles.established[obj][-1].src for held in oracles.histories.values())
        ]
        reads = [work.readdir(obj) if is_directory(obj) else work.getattr(obj) for obj in (*unfinished, *self._tops)]
        self._complete_alone(self.clients[0], [(read,) for read in reads])
        oracles.count_near_misses()
