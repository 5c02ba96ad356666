"""Production replicas with a real namespace, in which files are removed, closed and reaped step by step."""

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any

from qunfs.nfs.calls import Reply, changes_of, parse_answer, query_call
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT, type_of
from qunfs.protocol.client.context import ids_and_types
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.errors import ObjectReaped
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Type, UpdateReply
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.replica.reaping_rule import due_before, is_closed
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.support.harness import CREDENTIALS, Harness

FILE, OTHER = (1 << 61) + 5, (1 << 61) + 11
"""With the root's preferred quorum, servers 1 to 5."""
HOUR_S = DEFAULT_LIMITS.bury_after_s + 1
ALL = range(6)


def call(method: str, objects: Sequence[int], argument: object, fresh: Iterable[int] = ()) -> Call:
    """At home in the first object."""
    typed = tuple((obj, type_of(obj)) for obj in objects)
    return Call(method, typed, pack(argument), CREDENTIALS, objects[0], frozenset(fresh))


def creating(obj: int, name: bytes) -> Call:
    return call("dir.create", (ROOT, obj), (ROOT, name, obj, changes_of(sattr3()), None), [obj])


def removing(obj: int, name: bytes) -> Call:
    return call("dir.remove", (ROOT, obj), (ROOT, name, obj))


def linking(obj: int, name: bytes) -> Call:
    return call("dir.link", (ROOT, obj), (obj, ROOT, name))


def touching(obj: int) -> Call:
    return call("attr.setattr", (obj,), (changes_of(sattr3(mode=0o600)), None))


def getting(obj: int) -> Call:
    return query_call(CREDENTIALS, "attr.getattr", obj)


class Graveyard(Harness):
    """Six servers, of which one may lie: ``lies`` alters what a server sends.  FILE is there as "f", at all of them."""

    def __init__(self, quorums: QuorumSystem | None = None) -> None:
        super().__init__(quorums or threshold(1), REGISTRY, genesis_rows(0, 0, 0o755, 0), clients=range(1, 4))
        self.lies: dict[int, Callable[[bytes], bytes]] = {}
        self._clients = 0
        self.send(self.request(creating(FILE, b"f"), self.quorums.completion(0)), self.stores)

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        lie = self.lies.get(server, bytes)
        return [send._replace(payload=lie(send.payload)) for send in super().step(server, origin, payload)]

    # ---- by hand

    def request(self, call: Call, servers: Iterable[int] = range(5), leaving_out: Iterable[int] = ()) -> Request:
        """A METHOD on the present histories of some servers."""
        self.operations += 1
        ids, types = ids_and_types(call)
        session = self.operations.to_bytes(16, "big")
        fields = (call.method, PROTOCOL, call.argument, call.credentials, self.wall_ns, call.home, session, 1)
        views = tuple(self.view(obj, servers) for obj in ids if obj not in leaving_out)
        return Request(Kind.METHOD, 1, session, Operation(ids, types, *fields, members=call.members), views, ())

    def send(self, request: Request, to: Iterable[int]) -> list[UpdateReply]:
        objects = (tuple(view.obj for view in request.views),)
        replies = [self.deliver(server, Origin(False, 1, 1), self.signed(request, server))[0] for server in to]
        return [parse_reply_untrusted(reply, objects, self.quorums.n)[1] for reply in replies]

    def remove(self, at: Iterable[int] = range(5), then_s: float = HOUR_S) -> None:
        """These servers accept the removal of FILE, and time passes."""
        self.send(self.request(removing(FILE, b"f")), at)
        self.now += then_s

    def sweep(self, servers: Iterable[int] = ALL) -> None:
        """One after the other, these go through all their objects."""
        for server in [server for server in servers if server not in self.down]:
            self.replicas[server].hurry()
            self.run(server)

    def run(self, server: int, seconds: float = 30.0) -> None:
        """Give a server ticks while it wants them."""
        end = self.now + seconds
        while self.replicas[server].busy() and self.now < end:
            self.spread(server, self.tick(server))
            self.now += 0.5

    def reaped(self, obj: int = FILE) -> list[int]:
        return [server for server, store in sorted(self.stores.items()) if _is_reaped(store, obj)]

    def closed(self, obj: int = FILE) -> list[int]:
        before = due_before(DEFAULT_LIMITS, self.wall_ns)
        return [server for server, store in sorted(self.stores.items()) if is_closed(store, obj, before)]

    # ---- by a correct client

    def client(self) -> Client:
        self._clients += 1
        client = self.new_client(Identity(2, bytes([self._clients]) * 16), Random(self._clients))
        self.connect(client, [server for server in self.stores if server not in self.down])
        return client

    def ask(self, server: int, payload: bytes) -> list[bytes]:
        replies = self.deliver(server, Origin(False, 2, 2), payload)
        for _ in range(20):
            if replies or server in self.down or not self.replicas[server].busy():
                break
            self.now += 0.3
            replies = self.spread(server, self.tick(server), Origin(False, 2, 2))
        return replies

    def finish(self, client: Client, ticket: int) -> Any:
        return self.result(client, self.ask, ticket)

    def begin(self, client: Client, call: Call) -> int:
        client.wall_ns = self.wall_ns
        return client.submit_update(call, self.now)

    def update(self, call: Call, client: Client | None = None) -> Reply:
        client = client or self.client()
        return parse_answer(self.finish(client, self.begin(client, call)))

    def query(self, *calls: Call, client: Client | None = None) -> list[Reply]:
        client = client or self.client()
        return [parse_answer(answer.value) for answer in self.finish(client, client.submit_query(calls, self.now))]


def _is_reaped(store: Any, obj: int) -> bool:
    try:
        store.history(obj)
    except ObjectReaped:
        return True
    return False


FIVE = [0, 1, 2, 3, 4]


def altering_recalls(**changes):
    def lie(payload: bytes) -> bytes:
        if payload[0] != Type.HISTORY_REPLY:
            return payload
        number, reply = parse_reply_untrusted(payload)
        return reply._replace(**changes).pack(number)

    return lie
