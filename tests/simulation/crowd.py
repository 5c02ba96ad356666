"""Runs in which eight eager processes update one ledger or directory, so that many updates run as riders.

Some processes share a client number, and each client has groups of its own.  Callers give up, or act for a group that
is not theirs, and one client loses a group in the middle of the run.  The network holds some offers back until their
clients are done with them, and a rogue then names them.  Other faults are rarer than elsewhere, since they soon bring
turns, in which nobody rides.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from qunfs.nfs.calls import parse_answer
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused, OutcomeUnknown
from qunfs.protocol.model.messages import QueryReply
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted
from tests.simulation.clients import ClientNode
from tests.simulation.crowd_adversaries import CallLiar, FilesQueueRogue, QueueRogue
from tests.simulation.crowd_oracles import Asked, CrowdOracles, CrowdTreeOracles
from tests.simulation.files import CRED, Core, FilesClient, FilesWorld
from tests.simulation.network import Address, Link
from tests.simulation.offers import Sent, offer_in
from tests.simulation.servers import READ_WRITE
from tests.simulation.volumes import ConfinedCore
from tests.simulation.world import ISOLATED, ROGUES, Plan, World
from tests.support.file_work import Drawn, Tree, TreeWork
from tests.support.ledgers import pack, unpack

PROCESSES: Final = (1, 1, 2, 2, 3, 4, 5, 6)
"""The client number of each correct process."""
OPERATIONS: Final = 56
_EVENTS: Final = 5_000
"""Number of events after which no operation begins.  A run that needs more has turns, and shows nothing new."""
_DELAY_S: Final = 0.008
"""The fixed part of a message's delay.  If all of it were random, the replicas' queues would seldom agree."""
_FIRST_GID: Final = 2_000
"""Each correct client has two groups above this one, and rogues have those below."""


def _gid_of(client: int) -> int:
    return _FIRST_GID + 2 * client


class EagerClient(ClientNode):
    """A process of the crowd.  It tells the oracles what becomes of its updates and offers."""

    world: Crowd

    def __init__(self, world: Crowd, index: int, incarnation: int, loops: int, read_only: bool = False) -> None:
        super().__init__(world, index, incarnation, loops, read_only)
        self._asked: dict[int, Asked] = {}
        """Map from ticket to unfinished update."""
        self._given_up: list[Asked] = []
        self._offered: dict[int, tuple[Operation, Counter[int]]] = {}
        """Map from a request's number to its offer, and the copies of that which servers have not declined."""
        self._held_from: dict[int, list[int]] = {}
        """Map from a request's number to the servers from which the network holds back its first copy."""
        self._held: dict[Asked, list[tuple[Link, bytes]]] = {}
        self._conditional: set[bytes] = set()
        """The arguments of its appends that will probably fail."""
        if index in PROCESSES:  # Eight processes that raced at the start would often end up in turns.
            self.client._context.crowded.add(world.crowded)

    # ---- callers

    def ask_queries(self, calls: Sequence[Call]) -> int:
        credentials = Credentials(0, _gid_of(self.address.index))
        return super().ask_queries([replace(call, credentials=credentials) for call in calls])

    def ask_update(self, call: Call) -> int:
        world = self.world
        gid = _gid_of(self.address.index)
        if world.chance_of("other group"):
            gid += self.chance.choice((1, 1, 1, 2))  # The last one is the next client's.
        call = replace(call, credentials=Credentials(0, gid))
        asked = world.oracles.begin(self.address.index, call, self._given_up)
        ticket = super().ask_update(call)
        self._asked[ticket] = asked
        if world.chance_of("giving up"):
            world.clock.after(self.chance.random() * 12 * _DELAY_S, partial(self._give_up, ticket))
        return ticket

    def _give_up(self, ticket: int) -> None:
        if not self.up or ticket not in self._asked:
            return
        self.world.trace(f"{self.address} gives up {self._asked[ticket]}")
        self.world.seen["cancellations"] += 1
        self._given_up.append(self._asked.pop(ticket))
        self.rounds_allowed += self._allowed.pop(ticket)
        self._abandon(ticket)
        self.client.cancel(ticket, self.now())
        self._settle()

    def _abandon(self, ticket: int) -> None:
        """Leave an operation unanswered in the journal, and go on."""
        self._forget(ticket)
        self.world.clock.after(self.world.think_s, self._next)

    def _complete(self, completion: Completion) -> None:
        asked = self._asked.pop(completion.ticket, None)
        oracles = self.world.oracles
        error = completion.error
        if asked is None or (error is not None and not self._may_be_refused(asked)):
            super()._complete(completion)
        elif isinstance(error, OutcomeUnknown):
            self.world.seen["outcomes unknown"] += 1
            self._given_up.append(asked)
            self._abandon(completion.ticket)
        elif isinstance(error, OperationRefused):
            self.world.seen["offers refused"] += bool(asked.undeclined)
            oracles.failed(asked)
            self._abandon(completion.ticket)
        else:
            if error is None and self._is_failure(completion.result):
                self.world.seen["failures after an offer"] += bool(asked.undeclined)
                oracles.failed(asked)
            oracles.answered(asked)
            super()._complete(completion)
        for done in () if asked is None else (asked, *asked.earlier):
            if not done.may_ride and done.undeclined and not done.has_effect:
                self.world.ambush(Sent(done.client, next(iter(done.undeclined))), self._held.pop(done, []))

    def _may_be_refused(self, asked: Asked) -> bool:
        """Return whether an update, or a batch that it may be part of, has a group that its client lacks."""
        highest = self.world.rights[self.address.index].gids[1]
        return asked.call.credentials.gid > highest or (self._loops > 1 and highest == _gid_of(self.address.index))

    def _is_failure(self, answer: bytes) -> bool:
        return unpack(answer)[0] == "no"

    # ---- offers

    def _transmit(self, link: Link, payload: bytes) -> None:
        offer = offer_in(payload)
        asked = None if offer is None else self.world.oracles.find(Sent(self.address.index, offer))
        if offer is None or asked is None:
            super()._transmit(link, payload)
            return
        number = number_untrusted(payload)
        if number not in self._offered:
            self._offered[number] = (offer, asked.undeclined.setdefault(offer, Counter()))
            self._held_from[number] = self._choose_held(asked)
            self.world.offers.append(Sent(self.address.index, offer))
        server = link.called.address.index
        self._offered[number][1][server] += 1
        if server in self._held_from[number]:
            self._held_from[number].remove(server)
            self._held.setdefault(asked, []).append((link, payload))
        else:
            super()._transmit(link, payload)

    def _choose_held(self, asked: Asked) -> list[int]:
        """Return the servers that get an offer late.  Its caller gives up if that is all of them."""
        quorums = self.world.quorums
        benign = self.world.oracles.benign
        if self.world.chance_of(
            "late offer that may fail" if asked.call.argument in self._conditional else "late offer"
        ):
            if self.chance.random() < 0.6:
                return self.chance.sample(benign, self.chance.choice((quorums.t + 1, quorums.r)))
            for ticket in [ticket for ticket, other in self._asked.items() if other is asked]:
                self.world.clock.after(_DELAY_S, partial(self._give_up, ticket))
            return list(range(quorums.n))
        return []

    def _receive(self, server: int, payload: bytes) -> None:
        offered = None if server in self.world.oracles.malevolent else self._offered.get(number_untrusted(payload))
        if offered is not None:
            offer, copies = offered
            _, reply = parse_reply_untrusted(payload, ((offer.home,),), self.world.quorums.n)
            copies[server] -= not isinstance(reply, QueryReply) or reply.results[0].followed is None
        super()._receive(server, payload)

    # ---- work on ledgers

    def submit_random(self) -> None:
        world = self.world
        objects = self.chance.choice((*[(world.crowded,)] * 16, tuple(world.ledgers), (world.ledgers[1],)))
        self.submit("fetch" if self.chance.random() < 0.05 else "append", objects)

    def _call(self, what: str, name: bytes, objects: tuple[int, ...]) -> Call:
        """Return a call.  An append that fails would often succeed a little later."""
        call = super()._call(what, name, objects)
        if what != "append":
            return call
        argument = pack((name, None))
        # A success would make an offer that was given up stale, and so hide a missing cancellation.
        follows_offer = any(old.undeclined and old.may_ride for old in self._given_up)
        if self.chance.random() < (0.5 if follows_offer else self.world.failing):
            lengths = [len(self.world.oracles.entries(obj)) + self.chance.randrange(12) for obj in objects]
            argument = pack((name, lengths))
            self._conditional.add(argument)
        return replace(call, argument=argument, fresh=frozenset())


class EagerFilesClient(EagerClient, FilesClient):
    """A process that creates objects under private ids, as a mount does, since an offer's name shows its id."""

    submit_random = FilesClient.submit_random

    def _core(self) -> Core:
        return ConfinedCore(self.address.index, 0)

    def _is_failure(self, answer: bytes) -> bool:
        return not parse_answer(answer).ok


class Crowd(World):
    """A crowd on one ledger, with a second ledger that is seldom used."""

    CLIENT = EagerClient
    ROGUE = QueueRogue
    LIAR = CallLiar
    ORACLES = CrowdOracles
    oracles: CrowdOracles
    rogues: list[QueueRogue]

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        self.offers: list[Sent] = []
        """Every offer so far."""
        self.failing = Random(f"{plan.seed} failing").choice((0.02, 0.05, 0.2))
        """Roughly the share of updates that fail."""
        super().__init__(plan, trace)

    @property
    def crowded(self) -> int:
        """The object that most updates are for."""
        return self.ledgers[0]

    def _make_objects(self) -> None:
        self.objects = self.ledgers = sorted(self.chance.getrandbits(60) + 1 for _ in range(2))  # Not private ids.
        self.counters = []

    def _make_weather(self) -> None:
        super()._make_weather()
        chance = self.chance
        weather = self.network.weather
        weather.delay_s = chance.choice((0.0002, 0.0005, 0.002))
        self.network.distances_s = {Address("server", server): _DELAY_S for server in range(self.quorums.n)}
        weather.reordering &= chance.random() < 0.3
        weather.loss /= 20
        weather.straggling /= 20
        weather.bytes_per_s *= 30
        self.think_s = _DELAY_S / 8
        self._fault_every_s = 5 * _DELAY_S
        self.rates = {fault: rate / 5 for fault, rate in self.rates.items()}
        self.rates["crash of client"] /= 4
        self.rates["rogue"] = chance.choice((0, 0.3, 0.7))
        self.rates["giving up"] = chance.choice((0, 0.03, 0.15))
        self.rates["other group"] = chance.choice((0, 0.1, 0.3))
        self.rates["late offer"] = chance.choice((0, 0.03, 0.1))
        self.rates["late offer that may fail"] = chance.choice((0.2, 0.6))

    def _grant_rights(self, correct: int) -> None:
        self.rights = {client: replace(READ_WRITE, gids=(_gid_of(client), _gid_of(client) + 1)) for client in PROCESSES}
        self.rights |= dict.fromkeys((ROGUES, ROGUES + 1), replace(READ_WRITE, gids=(0, _FIRST_GID)))
        self.rights[ISOLATED] = READ_WRITE
        self.oracles.rights = self.rights
        self._reader = None

    def _make_clients(self) -> None:
        super()._make_clients()
        self._loops = 1
        self._incarnations = len(PROCESSES)
        # The last process has several loops, so that batches and offers meet.
        self.clients = [self.CLIENT(self, client, at, 3 if client == 6 else 1) for at, client in enumerate(PROCESSES)]
        self.rogues = [self.ROGUE(self, index) for index in (ROGUES, ROGUES + 1)]
        self._operations_wanted = OPERATIONS
        self.journal.searched_max = 3 * OPERATIONS
        self.clock.after(self.chance.random() * 100 * _DELAY_S, self._withdraw_group)

    def _withdraw_group(self) -> None:
        client = self.chance.choice(PROCESSES)
        self.trace(f"c{client} loses its second group")
        self.rights[client] = replace(self.rights[client], gids=(_gid_of(client), _gid_of(client)))

    def more_work(self) -> bool:
        return super().more_work() and self.clock.events < _EVENTS

    def ambush(self, offer: Sent, late: Sequence[tuple[Link, bytes]]) -> None:
        """Have a rogue name an offer that must no longer run."""
        if self._faults_on and (late or self.chance_of("rogue")):
            self.clock.after(0.0, partial(self._fault_chance.choice(self.rogues).ambush, offer, late))


class _CrowdWork(TreeWork):
    """Mostly creates in the top directory.  A few files begin elsewhere, and are renamed into it."""

    KINDS = (*("create",) * 18, *("symlink",) * 4, "remove", "remove", "rename", "lookup")

    def __init__(self, chance: Random, tree: Tree, names: int) -> None:
        super().__init__(chance, CRED, tree)
        self._names = names

    def draw(self) -> Drawn:
        return self._drawn(self.chance.choice(self.KINDS))

    def _somewhere(self) -> int:
        return self.tree.top if self.chance.random() < 0.93 else self.tree.stays

    def _some_name(self) -> str:
        return f"n{self.chance.randrange(self._names)}"

    def _entry(self, kind: str) -> tuple[int, str]:
        elsewhere = [entry for entry in self.entries if entry[0] == self.tree.stays]
        return elsewhere[-1] if kind == "rename" and elsewhere else super()._entry(kind)


class FilesCrowd(Crowd, FilesWorld):
    """A crowd in one directory."""

    CLIENT = EagerFilesClient
    ROGUE = FilesQueueRogue
    ORACLES = CrowdTreeOracles
    _make_objects = FilesWorld._make_objects

    @property
    def crowded(self) -> int:
        return self.tree.top

    def work_of(self, chance: Random) -> TreeWork:
        work = _CrowdWork(chance, self.tree, round(OPERATIONS / 3 / self.failing))
        work.share(self._work)
        return work


def with_crowd(plan: Plan, trace: Callable[[str], None] | None = None) -> Crowd:
    """Return a crowd on ledgers or on files, as the seed decides."""
    return Random(f"{plan.seed} crowded object").choice((Crowd, FilesCrowd))(plan, trace)
