"""A world of one correct client: correct servers as they are, liars that know everything, others that are silent.

Malevolent clients have been there before, and are gone.  All messages take equally long; nothing is lost.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.classify import Request, RequestRefused, setup
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ZERO_HISTORY, Kind, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.support.harness import Harness, appending, fetching

LATENCY_S: Final = 0.0005
ALONE: Final = 900
"""The first client id of the correct clients; malevolent ones have lower or higher ids as they like."""
CLIENTS: Final = 2000

Answers = Callable[[int, Origin, bytes], list[tuple[float, bytes]]]
"""What a liar says to a message, and after how long."""


class NotDone(AssertionError):
    """An operation took more round trips than any bound allows."""


class LoneClientHarness(Harness):
    """Servers and one client at a time.  Liars have the replicas that they would have if they were honest."""

    def __init__(self, quorums: QuorumSystem, liars: Sequence[int], silent: Sequence[int] = (), seed: int = 0) -> None:
        self.chance = Random(seed)
        super().__init__(quorums, clients=range(1, CLIENTS), chance=self.chance)
        self.liars = tuple(liars)
        self.down = frozenset(silent)
        self.correct = [s for s in range(quorums.n) if s not in liars]
        self.live = [s for s in self.correct if s not in self.down]
        self._ticking: set[int] = set()
        self.liar_says: Answers | None = None
        """Without it liars are as honest as anybody."""
        self.client: Client | None = None
        self.clients = 0
        self.malformed = 0
        self.past: dict[tuple[int, int], list[ReplicaHistory]] = {}
        """The histories that servers have had of objects."""

    # ---- messages

    def carry(self, server: int, origin: Origin, payload: bytes, delay: float = LATENCY_S) -> None:
        self.carry_in(delay, server, origin, payload)

    def arrive(self, server: int, origin: Origin, payload: bytes) -> None:
        if server in self.liars and self.liar_says is not None:
            for delay, reply in self.liar_says(server, origin, payload):
                self.clock.after(delay, partial(self.dispatch, server, [Send(origin, -1, reply)]))
        else:
            super().arrive(server, origin, payload)

    def dispatch(self, server: int, sends: Sequence[Send]) -> None:
        super().dispatch(server, sends)
        if self.replicas[server].busy() and server not in self._ticking:
            self._ticking.add(server)
            self.clock.after(0.1, partial(self._tick, server))

    def _tick(self, server: int) -> None:
        self._ticking.discard(server)
        self.dispatch(server, self.tick(server))

    def tell(self, server: int, send: Send) -> None:
        if send.origin.principal >= ALONE:
            self.clock.after(LATENCY_S, partial(self._told, server, send))

    def _told(self, server: int, send: Send) -> None:
        client = self.client
        if client is not None and send.origin is not None and send.origin.link == self.clients:
            client.wall_ns = self.clock.wall_ns()
            try:
                client.receive(server, send.payload, self.clock.now)
            except MalformedMessage:  # as good as silent
                self.malformed += 1
            self.flush(client)

    def quiet(self) -> None:
        """Let happen what is still to happen."""
        while self.clock.step():
            pass

    # ---- malevolent clients

    def request(
        self,
        kind: Kind,
        views: Sequence[ObjectHistorySet],
        client: int = 1,
        evidence: Sequence[ObjectHistorySet] = (),
    ) -> Request | None:
        """A request that shows just that, if replicas would take it."""
        request = self.showing(kind, views, client, evidence)
        try:
            setup(self.quorums, request)
        except RequestRefused:
            return None
        return request

    def leave(self, request: Request, to: Sequence[int]) -> None:
        """A malevolent client sends a request to some servers only."""
        for server in to:
            self.carry(server, Origin(False, request.client, 0), self.signed(request, server))
        self.quiet()
        for server in to:
            for view in request.views:
                had = self.past.setdefault((server, view.obj), [ZERO_HISTORY])
                if had[-1] != self.history(server, view.obj):
                    had.append(self.history(server, view.obj))

    # ---- the correct client

    def newcomer(self) -> Client:
        """A correct client that knows nothing takes the place of the one before."""
        self.clients += 1
        identity = Identity(ALONE + self.clients, self.clients.to_bytes(16, "big"))
        self.client = self.new_client(identity, Random(self.clients))
        self.connect(self.client)
        return self.client

    def go_on(self, client: Client) -> None:
        """What comes next: a message arrives, or the client has waited for long enough."""
        due = client.next_tick()
        if due is not None and (not self.clock._queue or self.clock._queue[0][0] > due):
            self.clock.now = max(self.clock.now, due)
            client.wall_ns = self.clock.wall_ns()
            client.tick(self.clock.now)
        else:
            self.clock.step()

    def flush(self, client: Client) -> None:
        """What the client has sent sets out."""
        origin = Origin(False, client._context.identity.client, self.clients)
        self.exchange(client, lambda server, payload: self.carry(server, origin, payload))

    def run(self, what: str, objects: Sequence[int], most: int = 2000) -> tuple[int, float]:
        """The client does something; the round trips and the seconds that it took.  Raises NotDone."""
        client = self.client or self.newcomer()
        before = client.rpc.counters["round_trips"]
        began = self.clock.now
        client.wall_ns = self.clock.wall_ns()
        if what == "fetch":
            client.submit_query([fetching(sorted(objects))], began)
        else:
            self.operations += 1
            client.submit_update(appending(sorted(objects), b"c%d" % self.operations), began)
        while not client.completions:
            self.flush(client)
            taken = client.rpc.counters["round_trips"] - before
            if taken > most or self.clock.now - began > 3600:
                raise NotDone(f"{what} of {objects}: {taken} round trips, {self.clock.now - began:.1f} s")
            self.go_on(client)
        error = client.completions.pop().error
        if error is not None:
            raise NotDone(f"{what} of {objects}: {error!r}")
        return client.rpc.counters["round_trips"] - before, self.clock.now - began


def bound(quorums: QuorumSystem, objects: Sequence[int]) -> int:
    """The round trips that an operation of a client alone may take."""
    return (30 + 10 * quorums.b) * len(objects)
