"""A world of one correct client: correct servers as they are, liars that know everything, others that are silent.

Malevolent clients have been there before, and are gone.  All messages take equally long; nothing is lost.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import Authenticator, column
from qunfs.protocol.model.classify import Request, RequestRefused, setup
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ZERO_HISTORY, Kind, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import pack_update, pack_update_body
from qunfs.protocol.model.operation import Call, Credentials, Operation
from qunfs.protocol.model.quorum import QuorumSystem, servers_of
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.clock import Clock
from tests.simulation.objects import LEDGER, SIMULATED, pack
from tests.support.records import view_of

LATENCY_S: Final = 0.0005
RIGHTS: Final = Rights(True, Squash.NONE, (0, 1 << 31), (0, 1 << 31))
CREDENTIALS: Final = Credentials(0, 0)
ALONE: Final = 900
"""The first client id of the correct clients; malevolent ones have lower or higher ids as they like."""
CLIENTS: Final = 2000

Answers = Callable[[int, Origin, bytes], list[tuple[float, bytes]]]
"""What a liar says to a message, and after how long."""


class NotDone(AssertionError):
    """An operation took more round trips than any bound allows."""


class World:
    """Servers, what they hold, and one client at a time."""

    def __init__(self, quorums: QuorumSystem, liars: Sequence[int], silent: Sequence[int] = (), seed: int = 0) -> None:
        self.quorums, self.liars, self.silent = quorums, tuple(liars), frozenset(silent)
        self.chance = Random(seed)
        self.clock = Clock()
        n = quorums.n
        keys = {(i, j): self.chance.randbytes(32) for i in range(n) for j in range(i, n)}
        self.authenticators = [Authenticator(i, {j: keys[min(i, j), max(i, j)] for j in range(n)}) for i in range(n)]
        self.correct = [s for s in range(n) if s not in liars]
        self.live = [s for s in self.correct if s not in self.silent]
        rights = dict.fromkeys(range(1, CLIENTS), RIGHTS)
        self.stores = {s: VersionStore(MemoryRows(), {}, DEFAULT_LIMITS) for s in range(n)}
        self.replicas = {
            s: Replica(s, quorums, self.authenticators[s], SIMULATED, self.stores[s], rights) for s in range(n)
        }
        """Those of liars are what they would be if they had been honest so far."""
        self._ticking: set[int] = set()
        self.liar_says: Answers | None = None
        """Without it liars are as honest as anybody."""
        self.client: Client | None = None
        self.clients = 0
        self._operations = self.malformed = 0
        self.past: dict[tuple[int, int], list[ReplicaHistory]] = {}
        """The histories that servers have had of objects."""

    # ---- messages

    def _carry(self, server: int, origin: Origin, payload: bytes, delay: float = LATENCY_S) -> None:
        if server not in self.silent:
            self.clock.after(delay, lambda: self._arrived(server, origin, payload))

    def _arrived(self, server: int, origin: Origin, payload: bytes) -> None:
        if server in self.liars and self.liar_says is not None:
            for delay, reply in self.liar_says(server, origin, payload):
                self.clock.after(delay, lambda reply=reply: self._send(server, [Send(origin, -1, reply)]))
        else:
            self._send(server, self.step(server, origin, payload))

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        """What an honest server does about a message."""
        sends = self.replicas[server].step(origin, payload, self.clock.now, self.clock.wall_ns())
        self.stores[server].commit()
        return sends

    def _send(self, server: int, sends: Sequence[Send]) -> None:
        for send in sends:
            if send.origin is None:
                self._carry(send.server, Origin(True, server, 0), send.payload)
            elif send.origin.is_server:
                self._carry(send.origin.principal, Origin(True, server, 0), send.payload)
            elif send.origin.principal >= ALONE:
                self.clock.after(LATENCY_S, lambda send=send: self._told(server, send))
        if self.replicas[server].busy() and server not in self._ticking:
            self._ticking.add(server)
            self.clock.after(0.1, lambda: self._tick(server))

    def _tick(self, server: int) -> None:
        self._ticking.discard(server)
        sends = self.replicas[server].tick(self.clock.now, self.clock.wall_ns())
        self.stores[server].commit()
        self._send(server, sends)

    def _told(self, server: int, send: Send) -> None:
        client = self.client
        if client is not None and send.origin is not None and send.origin.link == self.clients:
            client.wall_ns = self.clock.wall_ns()
            try:
                client.receive(server, send.payload, self.clock.now)
            except MalformedMessage:  # as good as silent
                self.malformed += 1
            self._flush(client)

    def quiet(self) -> None:
        """Let happen what is still to happen."""
        while self.clock.step():
            pass

    # ---- malevolent clients

    def history(self, server: int, obj: int) -> ReplicaHistory:
        """What a server holds of an object."""
        return self.stores[server].history(obj)

    def operation(self, objects: Sequence[int]) -> Operation:
        """A new append to some ledgers."""
        self._operations += 1
        session = self._operations.to_bytes(16, "big")
        argument = pack((b"m%d" % self._operations, None))
        types = (LEDGER,) * len(objects)
        now = self.clock.wall_ns()
        return Operation(tuple(objects), types, "ledger.append", 1, argument, CREDENTIALS, now, objects[0], session, 1)

    def request(
        self,
        kind: Kind,
        views: Sequence[ObjectHistorySet],
        client: int = 1,
        evidence: Sequence[ObjectHistorySet] = (),
    ) -> Request | None:
        """A request that shows just that, if replicas would take it."""
        operation = self.operation([view.obj for view in views]) if kind is Kind.METHOD else None
        session = bytes(16) if operation is None else operation.session
        request = Request(kind, client, session, operation, tuple(views), tuple(evidence))
        try:
            setup(self.quorums, request)
        except RequestRefused:
            return None
        return request

    def leave(self, request: Request, to: Sequence[int]) -> None:
        """A malevolent client sends a request to some servers only."""
        for server in to:
            macs = [
                column(self.authenticators[issuer].tags(shown.obj, history).vector, server)
                for shown in (*request.views, *request.evidence)
                for history, mask in shown.groups
                for issuer in servers_of(mask)
            ]
            payload = pack_update(7, pack_update_body(request), b"".join(macs))
            self._carry(server, Origin(False, request.client, 0), payload)
        self.quiet()
        for server in to:
            for view in request.views:
                had = self.past.setdefault((server, view.obj), [ZERO_HISTORY])
                if had[-1] != self.history(server, view.obj):
                    had.append(self.history(server, view.obj))

    def view(self, obj: int, servers: Sequence[int]) -> ObjectHistorySet:
        """The histories of some servers as they are now."""
        return view_of(obj, {s: self.history(s, obj) for s in servers})

    # ---- the correct client

    def newcomer(self) -> Client:
        """A correct client that knows nothing takes the place of the one before."""
        self.clients += 1
        identity = Identity(ALONE + self.clients, self.clients.to_bytes(16, "big"))
        client = Client(identity, self.quorums, SIMULATED, Random(self.clients).random)
        client.wall_ns = self.clock.wall_ns()
        self.client = client
        for server in range(self.quorums.n):
            client.connected(server, self.clock.now)
        return client

    def go_on(self, client: Client) -> None:
        """What comes next: a message arrives, or the client has waited for long enough."""
        due = client.next_tick()
        if due is not None and (not self.clock._queue or self.clock._queue[0][0] > due):
            self.clock.now = max(self.clock.now, due)
            client.wall_ns = self.clock.wall_ns()
            client.tick(self.clock.now)
        else:
            self.clock.step()

    def _flush(self, client: Client) -> None:
        outgoing, client.rpc.outgoing = client.rpc.outgoing, []
        for server, payload in outgoing:
            self._carry(server, Origin(False, client._context.identity.client, self.clients), payload)

    def run(self, what: str, objects: Sequence[int], most: int = 2000) -> tuple[int, float]:
        """The client does something; the round trips and the seconds that it took.  Raises NotDone."""
        client = self.client or self.newcomer()
        before, began = client.rpc.counters["round_trips"], self.clock.now
        client.wall_ns = self.clock.wall_ns()
        typed = tuple((obj, LEDGER) for obj in sorted(objects))
        if what == "fetch":
            client.submit_query([Call("ledger.fetch", typed, pack(None), CREDENTIALS)], began)
        else:
            self._operations += 1
            argument = pack((b"c%d" % self._operations, None))
            client.submit_update(Call("ledger.append", typed, argument, CREDENTIALS, min(objects)), began)
        while not client.completions:
            self._flush(client)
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
