"""Six production replicas that a test talks to one message at a time, server 5 malevolent when the test says so.

Nothing is lost and nothing takes time; replicas that sync from each other do so at once.  Oracles watch every step.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import MAC_BYTES, column
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import Candidate, Kind, ReplicaHistory, barrier
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    Adopt,
    Culled,
    Query,
    QueryReply,
    SignedHistory,
    Status,
    Type,
    Update,
    UpdateReply,
)
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, threshold
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.protocol.store.interface import MemoryRows
from tests.simulation.forgery import under
from tests.simulation.oracles import Oracles
from tests.simulation.watched import WatchedStore
from tests.support.harness import CREDENTIALS, Harness, appending, fetching
from tests.support.ledgers import LEDGER, pack
from tests.support.records import timestamp
from tests.support.simulated_clock import WALL_ORIGIN_NS

A, B, C = 60, 61, 62
"""Objects whose preferred quorums begin at servers 0, 1 and 2."""
ISOLATED = 9
LIAR = 5


_CALL = ("objects", "types", "method", "version", "argument", "credentials")
_FIELDS = {
    Operation: (*_CALL, "client_time", "home", "session", "sequence", "riders"),
    Request: ("kind", "client", "session", "operation", "views", "evidence"),
}


def altered[Altered: (Operation, Request)](value: Altered, **changes: Any) -> Altered:
    """The operation or request with other fields."""
    return type(value)(**{name: getattr(value, name) for name in _FIELDS[type(value)]} | changes)


def with_barrier_at(history: ReplicaHistory, time: int, obj: int = A) -> ReplicaHistory:
    lt = timestamp(time, is_barrier=True, client=9)
    return under(history, barrier(lt, (obj,), (history.base.lt,)))


class Scripted(Harness):
    """The replicas and what a test does to them.  The ``liar`` is the last server; the test speaks for it."""

    def __init__(
        self, objects: Sequence[int] = (A, B, C), liar: bool = True, quorums: QuorumSystem | None = None
    ) -> None:
        quorums = quorums or threshold(1)
        self.benign = range(quorums.n - liar)
        liars = [quorums.n - 1] if liar else []
        self.oracles = Oracles(quorums, objects, liars)
        super().__init__(quorums, clients=range(1, 30), absent=liars)
        self.objects = tuple(objects)
        self.mimicked = 0
        self.bad_macs_for: frozenset[int] = frozenset()
        """The servers for which the liar's MACs do not hold."""
        self.liar_culls = 0
        """How often the liar says of every history that its MAC does not hold, or that its time is too late."""
        self.late = False

    def start(self, server: int) -> Replica:
        return self.start_on(server, WatchedStore(MemoryRows(), DEFAULT_LIMITS))

    def commit(self, server: int) -> None:
        store = self.stores[server]
        changes = store.changes
        store.changes = []
        store.commit()
        self.oracles.committed(server, changes)

    # ---- what a client would see

    def history(self, server: int, obj: int) -> ReplicaHistory:
        """A server's history; the liar shows that of the server it mimics."""
        return self.stores[server if server in self.benign else self.mimicked].history(obj)

    def times(self, server: int, obj: int) -> list[str]:
        """A history's logical times, oldest first, barriers marked."""
        return [f"{r.lt.time}{'b' if r.lt.barrier else ''}" for r in self.stores[server].history(obj).records]

    # ---- requests

    def appending(self, objects: Sequence[int], name: bytes, fresh: Sequence[int] = (), time: int = 0) -> Call:
        """An append that the oracles expect, once at most."""
        self.oracles.touched[name] = tuple(objects)
        self.oracles.once.add(name)
        return appending(objects, name, fresh, time)

    def operation(self, objects: Sequence[int]) -> Operation:
        return self.operation_of(self.appending(objects, b"x%d" % (self.operations + 1)), WALL_ORIGIN_NS)

    def request(
        self, kind: Kind, objects: Sequence[int], servers: Sequence[int] = range(5), like: int = 0, client: int = 1
    ) -> Request:
        """A request on the current histories of some servers, all other objects' histories as evidence."""
        self.mimicked = like
        operation = self.operation(objects) if kind is Kind.METHOD else None
        session = bytes(16) if operation is None else operation.session
        views = tuple(self.view(obj, servers) for obj in sorted(objects))
        evidence = tuple(self.view(obj, servers) for obj in sorted(set(self.objects) - set(objects)))
        return Request(kind, client, session, operation, views, evidence)

    def send(self, request: Request, to: Sequence[int]) -> list[Status | None]:
        """What servers do with a request; None when it waits for something that does not come."""
        replies = [self.reply_to(request, server) for server in to]
        return [reply.status if reply else None for reply in replies]

    def reply_to(self, request: Request, server: int, spoiled: Mapping[int, bytes] | None = None) -> UpdateReply | None:
        """A server's reply; ``spoiled`` replaces the MACs of some servers' histories."""
        objects = tuple(view.obj for view in request.views)
        return self._reply(server, request.client, self.signed(request, server, spoiled=spoiled), objects)

    def adopt(self, record: Candidate, server: int) -> UpdateReply | None:
        """Have a server adopt a record that others hold."""
        holders = mask_of([s for s in self.benign if record in self.history(s, record.objects[0])])
        return self._reply(server, 1, Adopt(record, holders).pack(8), record.objects)

    def _reply(self, server: int, client: int, payload: bytes, objects: tuple[int, ...]) -> UpdateReply | None:
        replies = self.deliver(server, Origin(False, client, 1), payload)
        if not replies:
            return None
        reply = parse_reply_untrusted(replies[0], (objects,), self.quorums.n)[1]
        assert isinstance(reply, UpdateReply)
        return reply

    def deliver(self, server: int, origin: Origin, payload: bytes) -> list[bytes]:
        """Time passes while the server is busy and has not replied."""
        replies = super().deliver(server, origin, payload)
        has_no_reply = payload[0] == Type.TURNS or (payload[0] == Type.ENQUEUE and payload[-1] == 0)  # It leaves.
        for _ in range(99):
            if replies or has_no_reply or not self.replicas[server].busy():
                break
            self.now += 0.3
            replies = self.spread(server, self.tick(server), origin)
        return replies

    # ---- an isolated client

    def isolated(self, what: str, objects: Sequence[int], lying: bool, number: int = 0) -> int:
        """Let one correct client do something alone, the liar silent or lying; the round trips it took."""
        client = self.client(number)
        self.connect(client, None if lying else self.benign)
        if what == "fetch":
            client.submit_query([fetching(sorted(objects))], self.now)
        else:
            client.submit_update(self.appending(sorted(objects), b"isolated%d" % number), self.now)
        return self.finish(client, number)

    def client(self, number: int = 0) -> Client:
        """A correct client that is not connected yet."""
        return self.new_client(Identity(ISOLATED + number, bytes([number + 1] * 16)), Random(7))

    def refused_append(self, client: Client, obj: int = A) -> int:
        """Let a client ask for what a ledger refuses; the round trips it took."""
        before = client.rpc.counters["round_trips"]
        call = Call("ledger.append", ((obj, LEDGER),), pack((b"refused", (1000,))), CREDENTIALS, obj)
        client.submit_update(call, self.now)
        return self.finish(client) - before

    def finish(self, client: Client, number: int = 0) -> int:
        """Carry messages until the client is done; the round trips it has taken in all."""
        assert (
            self.drive(client, lambda server, payload: self._answer(server, ISOLATED + number, payload)).error is None
        )
        return client.rpc.counters["round_trips"]

    def _answer(self, server: int, client: int, payload: bytes) -> list[bytes]:
        origin = Origin(False, client, 2)
        if server in self.benign:
            return self.deliver(server, origin, payload)
        number, message = parse_to_server_untrusted(payload, client)
        truthful = self.replicas[self.mimicked]
        if isinstance(message, Query):
            (send,) = truthful.step(origin, payload, self.now, self.wall_ns)
            reply = parse_reply_untrusted(send.payload, tuple(i.objects for i in message.items), self.quorums.n)[1]
            assert isinstance(reply, QueryReply)
            results = tuple(
                r._replace(answer=b"a lie", histories=self._signed(i.objects))
                for r, i in zip(reply.results, message.items, strict=True)
            )
            return [QueryReply(results).pack(number)]
        if isinstance(message, Update):
            objects = tuple(view.obj for view in message.request.views)
            if self.liar_culls:
                everything = tuple(Culled(o, s, self.late) for o in objects for s in self.benign) * self.liar_culls
                return [UpdateReply(Status.CULLED, culled=everything).pack(number)]
            return [UpdateReply(Status.FAIL, histories=self._signed(objects)).pack(number)]
        return []

    def _signed(self, objects: Sequence[int]) -> tuple[SignedHistory, ...]:
        shown = ((obj, self.history(LIAR, obj)) for obj in objects)
        return tuple(SignedHistory(h, self._vector(self.authenticators[LIAR].tags(obj, h).vector)) for obj, h in shown)

    def _vector(self, sound: bytes) -> bytes:
        return b"".join(bytes(MAC_BYTES) if s in self.bad_macs_for else column(sound, s) for s in range(self.quorums.n))


CLIENT = Origin(False, 1, 1)
