"""Real replicas in one thread, a correct client that looks after them, and a guest that sends what it likes."""

import io
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from random import Random
from types import SimpleNamespace

import trio

from qunfs.cli import rebuild
from qunfs.dump.taking import Dump
from qunfs.dump.writing import Written
from qunfs.fsck.check import Check
from qunfs.fsck.findings import Report
from qunfs.fsck.walk import SUPERUSER
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import Authenticator, column
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.history import Kind, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.messages import Reply, Status, StatusQuery, pack_update, pack_update_body
from qunfs.protocol.model.operation import NO_ARGUMENT, Answer, Call, Operation
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import servers_of, threshold
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.upkeep.inventory import Inventory
from qunfs.upkeep.survey import Survey
from tests.simulation.clock import WALL_ORIGIN_NS
from tests.support.records import view_of
from tests.support.replicated_qu import RIGHTS

KEEPER, GUEST = 1, 7
_SECONDS_MAX = 120.0
"""Of the replicas' time: what is not done by then is taken never to end."""


def _quiet(*_: object) -> None:
    pass


class Yard:
    """Its queries and updates are the keeper's.  Servers that are ``down`` get nothing."""

    def __init__(self, b: int = 1, t: int | None = None) -> None:
        self.quorums = threshold(b, t)
        n, chance = self.quorums.n, Random(1)
        self._keys = {(i, j): chance.randbytes(32) for i in range(n) for j in range(i, n)}
        self.now, self._operations = 0.0, 0
        self.down: set[int] = set()
        self.lies: dict[int, Callable[[Reply], Reply | None]] = {}
        """What some servers make of their replies to questions."""
        self.stores: dict[int, VersionStore] = {}
        self._servers: dict[int, tuple[Replica, Authenticator]] = {}
        for server in range(n):
            self._begin(server)
        self._client = Client(Identity(KEEPER, b"k" * 16), self.quorums, REGISTRY, chance.random)
        for server in range(n):
            self._client.connected(server, self.now)
        self._wait(1.0)
        self.service = MetadataService(self, n, chance.getrandbits)

    # ---- servers

    def _begin(self, server: int) -> None:
        keys = {other: self._keys[min(server, other), max(server, other)] for other in range(self.quorums.n)}
        store = self.stores[server] = VersionStore(MemoryRows(), genesis_rows(0, 0, 0o755, WALL_ORIGIN_NS))
        signer, rights = Authenticator(server, keys), dict.fromkeys(range(1, 10), RIGHTS)
        replica = Replica(server, self.quorums, signer, REGISTRY, store, rights)
        replica.begin()
        self._servers[server] = replica, signer

    def fill_disks(self) -> None:
        for replica, _ in self._servers.values():
            replica.room = Room.LOW

    @property
    def wall_ns(self) -> int:
        return WALL_ORIGIN_NS + int(self.now * 1e9)

    def _wait(self, seconds: float) -> None:
        until = self.now + seconds
        while self.now < until:
            self.now += 0.1
            assert self.now < _SECONDS_MAX, "it does not end"
            for server, (replica, _) in self._servers.items():
                self._carry(server, replica.tick(self.now, self.wall_ns))
        self._client.wall_ns = self.wall_ns

    def _carry(self, sender: int, first: Iterable[Send]) -> list[bytes]:
        """Deliver what a server sends and all that follows; what is for other clients than the keeper."""
        waiting, rest = deque([(sender, first)]), []
        while waiting:
            sender, sends = waiting.popleft()
            self.stores[sender].commit()
            if news := self._servers[sender][0].news():
                self._client.receive(sender, news, self.now)
            for origin, server, payload in () if sender in self.down else sends:
                if origin is None or origin.is_server:
                    to = server if origin is None else origin.principal
                    waiting.append((to, self._step(to, Origin(True, sender, 0), payload)))
                elif origin.principal == KEEPER:
                    self._client.receive(sender, payload, self.now)
                else:
                    rest.append(payload)
        return rest

    def _step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        return [] if server in self.down else self._servers[server][0].step(origin, payload, self.now, self.wall_ns)

    # ---- the keeper

    async def _finish(self, submit: Callable[..., int], *arguments: object):
        self.now += 0.001
        ticket = submit(*arguments, self.now)
        await trio.lowlevel.checkpoint()  # so that updates of several tasks can leave as a group
        while not (mine := [done for done in self._client.completions if done.ticket == ticket]):
            outgoing, self._client.rpc.outgoing = self._client.rpc.outgoing, []
            for server, payload in outgoing:
                self._carry(server, self._step(server, Origin(False, KEEPER, 1), payload))
            if not outgoing:
                self._wait(0.1)
                self._client.tick(self.now)
        self._client.completions.remove(done := mine[0])
        if done.error is not None:
            raise done.error
        return done.result

    async def query(self, *calls: Call) -> list[Answer]:
        return await self._finish(self._client.submit_query, calls)

    async def update(self, call: Call) -> bytes:
        return await self._finish(self._client.submit_update, call)

    async def ask(self, server: int, question, timeout_s: float) -> Reply | None:
        reply = None
        if server not in self.down:
            self.now += 0.02
            reply = await self._finish(self._client.submit_question, server, question)
            reply = self.lies.get(server, lambda same: same)(reply)
        if reply is None:
            await trio.sleep(timeout_s)
        return reply

    async def server_status(self, server: int) -> dict:
        self._wait(rebuild.LOOK_S)
        return (await self.ask(server, StatusQuery(), 1.0)).values

    def findings(self) -> list:
        return []

    async def create(self, name: bytes, where: int = ROOT) -> int:
        return (await self.service.create(SUPERUSER, where, name, createmode3.GUARDED, sattr3(mode=0o644))).obj

    # ---- upkeep

    async def fsck(self, repair: bool = False) -> Report:
        return await Check(self, self, self.quorums, self.service, repair=repair).run()

    async def survey(self, settle: bool) -> tuple[dict[int, bytes], dict[int, int]]:
        """As gc does (``settle``) or scrub: the root of each file, and the litter."""
        roots: dict[int, bytes] = {}
        with Inventory(self.quorums.n) as inventory:
            survey = Survey(self, SimpleNamespace(quorums=self.quorums), None, inventory, _quiet)
            await survey.find_files(lambda obj, _, root: roots.update({obj: root}), settle)
        return roots, survey.litter

    async def dump(self) -> Written:
        """Of a namespace that does not stand still: only then are the lists needed."""

        class Restless(Dump):
            async def _stands_still(self, _reader) -> bool:
                return False

        return await Restless(self, self, self.quorums, _quiet).write(io.BytesIO())

    async def rebuild(self, server: int) -> dict[int, int]:
        """A server loses its disk and learns all anew; the litter."""
        self._begin(server)
        return (await rebuild._follow(self, self.quorums, server, _quiet))[1]

    # ---- the guest

    def histories(self, obj: int) -> dict[int, ReplicaHistory]:
        return {server: store.history(obj) for server, store in self.stores.items()}

    def view(self, obj: int, servers: Iterable[int]) -> ObjectHistorySet:
        return view_of(obj, {server: self.stores[server].history(obj) for server in servers})

    def method(
        self,
        views: Sequence[ObjectHistorySet],
        name: str = "void",
        kind: str | tuple[str, ...] = "junk",
        argument: bytes = NO_ARGUMENT,
    ) -> Request:
        """An update on objects of a claimed type."""
        self._operations += 1
        ids, session = tuple(view.obj for view in views), self._operations.to_bytes(16, "big")
        types = (kind,) * len(ids) if isinstance(kind, str) else kind
        operation = Operation(ids, types, name, 1, argument, SUPERUSER, self.wall_ns, ids[0], session, 1)
        return Request(Kind.METHOD, GUEST, session, operation, tuple(views))

    def on_unused(self, ids: Iterable[int], name: str = "void", kind: str = "junk") -> Request:
        return self.method([ObjectHistorySet(obj, ()) for obj in ids], name, kind)

    def repair(self, kind: Kind, *views: ObjectHistorySet, client: int = GUEST) -> Request:
        return Request(kind, client, bytes(16), None, views)

    def send(self, request: Request, servers: Iterable[int]) -> list[int]:
        """The servers that accept a request."""
        vectors = [
            self._servers[issuer][1].tags(view.obj, history).vector
            for view in request.views
            for history, mask in view.groups
            for issuer in servers_of(mask)
        ]
        body, objects, accepted = pack_update_body(request), tuple(view.obj for view in request.views), []
        for server in servers:
            payload = pack_update(7, body, b"".join(column(vector, server) for vector in vectors))
            for reply in self._carry(server, self._step(server, Origin(False, request.client, 1), payload)):
                if parse_reply_untrusted(reply, (objects,), self.quorums.n)[1].status is Status.ACCEPTED:
                    accepted.append(server)
        return accepted
