"""A run about queries on several objects: two ledgers, and correct clients that read and write one of them or both.

Some messages are a hundred times as slow as others, so that a query's replies are of several moments.  Malevolent
servers, if there are any, run as two replicas and tell no other lie.  One order of all operations must explain all
answers: :mod:`tests.simulation.journal` looks for it, as after any run.
"""

from collections.abc import Container
from random import Random
from typing import TYPE_CHECKING, Final

from qunfs.protocol.model.quorum import QuorumSystem
from tests.simulation.clients import ClientNode
from tests.simulation.liars import Liar
from tests.simulation.network import Address, Link, Network, Node, Weather
from tests.simulation.servers import READ_WRITE
from tests.simulation.world import World

if TYPE_CHECKING:
    from tests.support.simulated_clock import Clock

CLIENTS: Final = 4
OPERATIONS: Final = 300
FAST_S: Final = 0.0001
JAM_S: Final = (0.01, 0.04)
"""How long a jam lasts; clients ask others after 50 ms."""
REST_S: Final = 0.008
"""Between operations: a jam is to see one or two of each client, and more of the last."""
APART_S: Final = 1e-6
FOREVER_S: Final = 1e9


class JammedNetwork(Network):
    """The last client is elsewhere: another server than the one that the others lack cannot be reached from there.

    What two of the others say to some servers is held up until a jam is over, time and again.
    """

    def __init__(self, clock: Clock, chance: Random, quorums: QuorumSystem) -> None:
        super().__init__(clock, chance, Weather(FAST_S))
        lost, lost_elsewhere, *self._others = chance.sample(range(quorums.n), quorums.n)
        for client in range(1, 1 + CLIENTS):
            server = lost if client < CLIENTS else lost_elsewhere
            self.block(Address("client", client), Address("server", server), FOREVER_S)
        self._held_up = quorums.q - quorums.r
        """As many as a quorum has besides a repairable set."""
        self._jammed: Container[tuple[Address, Address]] = ()
        self._ends = 0.0
        self._waits = False
        self._jam()

    def _jam(self) -> None:
        clients = self._chance.sample(range(1, CLIENTS), 2)
        servers = self._chance.sample(self._others, self._held_up)
        self._jammed = {(Address("client", c), Address("server", s)) for c in clients for s in servers}
        self._ends = self._clock.now + self._chance.uniform(*JAM_S)
        self._clock.after(self._ends - self._clock.now, self._jam)

    def send(self, link: Link, sender: Node, payload: bytes) -> None:
        self._waits = (sender.address, link.other(sender).address) in self._jammed
        super().send(link, sender, payload)
        self._waits = False

    def delay(self) -> float:
        if not self._waits:
            return super().delay()
        self._ends += APART_S  # they come in the order in which they were sent
        return self._ends - self._clock.now


class Twins(Liar):
    """A server that is honest in each of two replicas, one for each half of its callers."""

    def _choose_character(self) -> None:
        self._become("twins")


class SnapshotClient(ClientNode):
    """The first two clients each write a ledger, the third reads both together, and the last one of them."""

    def _next(self) -> None:
        rest_s = REST_S / 4 if self.address.index == CLIENTS else REST_S
        self.world.clock.after(self.chance.expovariate(1 / rest_s), super()._next)

    def submit_random(self) -> None:
        ledgers = self.world.ledgers
        place = self.address.index - 1
        if place < len(ledgers):
            self.submit("append", (ledgers[place],))
        elif place == len(ledgers):
            self.submit("fetch", tuple(ledgers))
        else:
            self.submit("fetch", (self.chance.choice(ledgers),))


class SnapshotWorld(World):
    """A run with two ledgers and slow messages."""

    CLIENT = SnapshotClient
    LIAR = Twins

    def _make_objects(self) -> None:
        first = self.chance.getrandbits(60) + 1
        apart = self.chance.choice((0, 0, 1, 2))
        self.ledgers = self.objects = [first, first + self.quorums.n * (1 + self.chance.getrandbits(40)) + apart]
        """Mostly such that both have the same preferred quorum."""
        self.counters = []

    def _make_weather(self) -> None:
        super()._make_weather()
        self.rates = dict.fromkeys(self.rates, 0.0)
        self.think_s = 0.0002

    def _make_clients(self) -> None:
        super()._make_clients()
        self.rights |= dict.fromkeys(range(1, 1 + CLIENTS), READ_WRITE)
        self.clients = [SnapshotClient(self, i, 0, loops=1) for i in range(1, 1 + CLIENTS)]
        self.rogues = []
        self._operations_wanted = OPERATIONS
        self.network = JammedNetwork(self.clock, Random(f"{self.seed} network"), self.quorums)

    def _abate(self) -> None:
        """The weather stays as it is."""
