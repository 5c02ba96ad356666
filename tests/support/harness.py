"""A harness that runs real replicas and clients in one thread, with their keys, a simulated clock and a fake network.

A message is delivered in one of three ways: immediately and depth first (``carry``), immediately and breadth first
(``deliver``), or after a simulated delay (``carry_in``).  Subclasses choose among these and add helpers for their
scenarios.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client, Completion
from qunfs.protocol.model.authenticator import Authenticator, column
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import Kind, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import pack_update, pack_update_body
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.model.protocol_numbers import version_in
from qunfs.protocol.model.quorum import QuorumSystem, servers_of
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.support.ledgers import LEDGER, NOTHING, SIMULATED, pack
from tests.support.records import view_of
from tests.support.simulated_clock import Clock

CREDENTIALS: Final = Credentials(0, 0)
RIGHTS: Final = Rights(True, Squash.NONE, (0, 1 << 31), (0, 1 << 31))

Ask = Callable[[int, bytes], Iterable[bytes] | None]
"""A function that sends a client's payload to a server.  It returns the replies, or None if a listener gets them."""


def appending(objects: Sequence[int], name: bytes, fresh: Iterable[int] = (), time: int = 0) -> Call:
    """Return a call that appends ``name`` to the given ledger objects.  The first one is the session object."""
    typed = tuple((obj, LEDGER) for obj in objects)
    return Call("ledger.append", typed, pack((name, None)), CREDENTIALS, objects[0], frozenset(fresh), time=time)


def fetching(objects: Sequence[int]) -> Call:
    """Return a call that reads the given ledger objects."""
    return Call("ledger.fetch", tuple((obj, LEDGER) for obj in objects), pack(None), CREDENTIALS)


def peer_of(send: Send) -> int | None:
    """Return the server that a message is addressed to, or None if it is for a client."""
    if send.origin is None:
        return send.server
    return send.origin.principal if send.origin.is_server else None


class Harness:
    """A group of replicas with in-memory stores, and the network between them and their clients.

    Every client in ``clients`` gets ``rights``.  The servers' keys are the first values drawn from ``chance``.  Servers
    in ``absent`` have keys but are not started.
    """

    def __init__(
        self,
        quorums: QuorumSystem,
        registry: Registry = SIMULATED,
        genesis: Mapping[int, Mapping[bytes, bytes]] = NOTHING,
        *,
        clients: Iterable[int],
        rights: Rights = RIGHTS,
        chance: Random | None = None,
        absent: Collection[int] = (),
    ) -> None:
        self.quorums = quorums
        self.registry = registry
        self.genesis = genesis
        self.rights = dict.fromkeys(clients, rights)
        self.clock = Clock()
        self.skews: dict[int, float] = {}
        """Map from server to the number of seconds that its wall clock is ahead."""
        self.down: Collection[int] = set(absent)
        """Servers that receive no messages."""
        self.listeners: dict[Origin, Callable[[int, bytes], None]] = {}
        """Map from client connection to the callback for its incoming messages.  Without one they are dropped."""
        self.operations = 0
        n = quorums.n
        chance = chance or Random(1)
        pairs = {(i, j): chance.randbytes(32) for i in range(n) for j in range(i, n)}
        self.keys = [{j: pairs[min(i, j), max(i, j)] for j in range(n)} for i in range(n)]
        self.authenticators = [Authenticator(i, self.keys[i]) for i in range(n)]
        self.stores: dict[int, VersionStore] = {}
        self.replicas: dict[int, Replica] = {}
        for server in range(n):
            if server not in absent:
                self.start(server)

    # ---- time

    @property
    def now(self) -> float:
        return self.clock.now

    @now.setter
    def now(self, now: float) -> None:
        self.clock.now = now

    @property
    def wall_ns(self) -> int:
        return self.clock.wall_ns()

    def wall_ns_of(self, server: int) -> int:
        return self.wall_ns + int(self.skews.get(server, 0.0) * 1e9)

    def until(self, is_so: Callable[[], object], seconds: float = 30.0) -> None:
        """Run scheduled events until ``is_so()``.  Fail if events run out or ``seconds`` of simulated time pass."""
        end = self.now + seconds
        while not is_so():
            assert self.clock.step(), "nothing happens any more"
            assert self.now <= end, "it takes too long"

    # ---- servers

    def start(self, server: int) -> Replica:
        """Start a server with an empty store."""
        return self.start_on(server, VersionStore(MemoryRows(), self.genesis))

    def start_on(self, server: int, store: VersionStore) -> Replica:
        """Start a server on the given store, replacing its previous replica."""
        signer = self.authenticators[server] = Authenticator(server, self.keys[server])
        self.stores[server] = store
        self.replicas[server] = Replica(server, self.quorums, signer, self.registry, store, self.rights)
        return self.replicas[server]

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        """Have a replica handle a message and commit, and return the messages that it sends."""
        sends = self.replicas[server].step(origin, payload, self.now, self.wall_ns_of(server))
        self.commit(server)
        return sends

    def tick(self, server: int) -> list[Send]:
        """Have a replica run its timers and commit, and return the messages that it sends."""
        sends = self.replicas[server].tick(self.now, self.wall_ns_of(server))
        self.commit(server)
        return sends

    def commit(self, server: int) -> None:
        self.stores[server].commit()

    # ---- messages

    def carry(self, server: int, origin: Origin, payload: bytes) -> None:
        """Send a message to a server.  It arrives immediately, unless a subclass adds a delay."""
        if server not in self.down:
            self.arrive(server, origin, payload)

    def carry_in(self, seconds: float, server: int, origin: Origin, payload: bytes) -> None:
        if server not in self.down:
            self.clock.after(seconds, partial(self.arrive, server, origin, payload))

    def arrive(self, server: int, origin: Origin, payload: bytes) -> None:
        self.dispatch(server, self.step(server, origin, payload))

    def dispatch(self, server: int, sends: Iterable[Send]) -> None:
        """Route a server's outgoing messages to clients and other servers."""
        for send in sends:
            if (peer := peer_of(send)) is None:
                self.tell(server, send)
            else:
                self.carry(peer, Origin(True, server, 0), send.payload)

    def tell(self, server: int, send: Send) -> None:
        if send.origin in self.listeners:
            self.listeners[send.origin](server, send.payload)

    def deliver(self, server: int, origin: Origin, payload: bytes) -> list[bytes]:
        """Deliver a message and all messages that result from it, and return the server's replies to ``origin``."""
        return [] if server in self.down else self.spread(server, self.step(server, origin, payload), origin)

    def spread(self, server: int, first: Iterable[Send], origin: Origin | None = None) -> list[bytes]:
        """Deliver a server's messages and all resulting ones, breadth first, but return its replies to ``origin``."""
        replies = []
        waiting = deque([(server, first)])
        while waiting:
            sender, sends = waiting.popleft()
            for send in () if sender in self.down else sends:
                if origin is not None and (sender, send.origin) == (server, origin):
                    replies.append(send.payload)
                elif (peer := peer_of(send)) is None:
                    self.tell(sender, send)
                elif self.passes(sender, peer, send.payload):
                    waiting.append((peer, self.step(peer, Origin(True, sender, 0), send.payload)))
        return replies

    def passes(self, sender: int, receiver: int, payload: bytes) -> bool:
        """Return whether ``spread`` should deliver a message between two servers."""
        return receiver not in self.down

    # ---- correct clients

    def new_client(self, identity: Identity, chance: Random, kind: type[Client] = Client, **options: Any) -> Client:
        """Return a new client that is not connected yet."""
        client = kind(identity, self.quorums, self.registry, chance.random, **options)
        client.wall_ns = self.wall_ns
        return client

    def connect(self, client: Client, servers: Iterable[int] | None = None) -> None:
        for server in range(self.quorums.n) if servers is None else servers:
            client.connected(server, self.now)

    def attach(self, client: Client, origin: Origin) -> Ask:
        """Connect a client to all servers, and return its send function.  Replies reach the client immediately."""
        self.connect(client)
        self.listeners[origin] = lambda server, payload: client.receive(server, payload, self.now)
        return lambda server, payload: self.carry(server, origin, payload)

    def exchange(self, client: Client, ask: Ask) -> bool:
        """Deliver a client's queued requests and their replies.  Return whether there were any requests."""
        outgoing = client.rpc.outgoing
        client.rpc.outgoing = []
        for server, payload in outgoing:
            for reply in ask(server, payload) or ():
                client.receive(server, reply, self.now)
        return bool(outgoing)

    def pass_time(self, client: Client) -> None:
        """Advance the clock to the client's next timer, and run that timer."""
        due = client.next_tick()
        assert due is not None, "the client waits for nothing"
        self.now = max(self.now, due)
        client.tick(self.now)

    def drive(self, client: Client, ask: Ask, ticket: int | None = None) -> Completion:
        """Run a client until the operation with ``ticket`` completes, or any operation if ``ticket`` is None."""
        for _ in range(4000):
            for done in reversed(client.completions):
                if ticket in (None, done.ticket):
                    client.completions.remove(done)
                    return done
            if not self.exchange(client, ask):
                self.pass_time(client)
        raise AssertionError(f"not done after {client.rpc.counters['round_trips']} round trips: {client.counters}")

    def result(self, client: Client, ask: Ask, ticket: int | None = None) -> Any:
        """Run a client like :meth:`drive`, and return the operation's result or raise its error."""
        done = self.drive(client, ask, ticket)
        if done.error is not None:
            raise done.error
        return done.result

    # ---- hand-built requests

    def history(self, server: int, obj: int) -> ReplicaHistory:
        return self.stores[server].history(obj)

    def view(self, obj: int, servers: Iterable[int]) -> ObjectHistorySet:
        """Return an object's history set, built from the current histories of the given servers."""
        return view_of(obj, {server: self.history(server, obj) for server in servers})

    def operation_of(self, call: Call, time: int) -> Operation:
        """Return ``call`` as the first operation of a new session."""
        self.operations += 1
        ids, types = zip(*call.objects, strict=True)
        session = self.operations.to_bytes(16, "big")
        version = version_in(DEFAULT_LIMITS.protocol, call.version)
        return Operation(ids, types, call.method, version, call.argument, call.credentials, time, ids[0], session, 1)

    def operation(self, objects: Sequence[int]) -> Operation:
        """Return a new operation that appends to the given ledger objects."""
        return self.operation_of(appending(objects, b"m%d" % (self.operations + 1)), self.wall_ns)

    def showing(
        self, kind: Kind, views: Sequence[ObjectHistorySet], client: int = 1, evidence: Sequence[ObjectHistorySet] = ()
    ) -> Request:
        """Return a request with exactly these history sets and evidence.  A METHOD request gets a new append."""
        operation = self.operation([view.obj for view in views]) if kind is Kind.METHOD else None
        session = bytes(16) if operation is None else operation.session
        return Request(kind, client, session, operation, tuple(views), tuple(evidence))

    def signed(
        self, request: Request, server: int, number: int = 7, spoiled: Mapping[int, bytes] | None = None
    ) -> bytes:
        """Encode a request for a server.  ``spoiled`` maps servers to replacements for their histories' MACs."""
        macs = [
            (spoiled or {}).get(issuer, column(self.authenticators[issuer].tags(view.obj, history).vector, server))
            for view in (*request.views, *request.evidence)
            for history, mask in view.groups
            for issuer in servers_of(mask)
        ]
        return pack_update(number, pack_update_body(request), b"".join(macs))


class Process:
    """A correct client that is driven by events on the harness's simulated clock."""

    request_s = reply_s = 0.0005
    slept_s = skew_s = 0.0
    """Seconds that the client's monotonic clock is behind (as after a suspend), and that its wall clock is ahead."""
    is_stopped = False

    def __init__(self, harness: Harness, client: Client, origin: Origin) -> None:
        self.harness = harness
        self.client = client
        self.origin = origin
        self._timers: set[float] = set()
        harness.listeners[origin] = self.hear
        harness.connect(client)

    def now(self) -> float:
        """Update the client's wall clock, and return its monotonic time."""
        self.client.wall_ns = self.harness.clock.wall_ns(self.skew_s)
        return self.harness.now - self.slept_s

    def send(self, server: int, payload: bytes) -> None:
        self.harness.carry_in(self.request_s, server, self.origin, payload)

    def hear(self, server: int, payload: bytes) -> None:
        self.harness.clock.after(self.reply_s, partial(self.receive, server, payload))

    def receive(self, server: int, payload: bytes) -> None:
        if not self.is_stopped:
            self.client.receive(server, payload, self.now())
            self.go_on()

    def go_on(self) -> None:
        """Send the client's output, handle completions and set its timer.  Needed after each call into the client."""
        outgoing, completions = self.client.take_output()
        for server, payload in outgoing:
            self.send(server, payload)
        for done in completions:
            self.completed(done)
        if (due := self.client.next_tick()) is not None:
            self.set_timer(due)

    def completed(self, done: Completion) -> None:
        assert done.error is None

    def set_timer(self, due: float) -> None:
        if due not in self._timers:
            self._timers.add(due)
            self.harness.clock.after(due - self.now() + 1e-9, partial(self._ring, due))

    def _ring(self, due: float) -> None:
        self._timers.discard(due)
        if not self.is_stopped:
            self.client.tick(self.now())
            self.go_on()
