"""Real replicas in one thread, a correct client that looks after them, and a guest that sends what it likes."""

import io
from collections.abc import Callable, Iterable, Sequence
from random import Random
from types import SimpleNamespace

import trio

from qunfs.admin.rebuild import LOOK_S, await_ready
from qunfs.maintenance.dump.taking import Dump
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.maintenance.fsck.check import Check
from qunfs.maintenance.fsck.findings import Report
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep.inventory import BlockInventory
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.history import Kind, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.messages import Reply, Status, StatusQuery
from qunfs.protocol.model.operation import NO_ARGUMENT
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin, Replica
from tests.support.harness import Harness
from tests.support.simulated_clock import WALL_ORIGIN_NS

UPKEEP_CLIENT = 1
GUEST = 7
_SECONDS_MAX = 120.0
"""Of the replicas' time: what is not done by then is taken never to end."""


def _quiet(*_: object) -> None:
    pass


class ScanHarness(Harness, QueryUpdate):
    """Its queries and updates are the keeper's.  Servers that are ``down`` get nothing."""

    def __init__(self, b: int = 1, t: int | None = None) -> None:
        chance = Random(1)
        genesis = genesis_rows(0, 0, 0o755, WALL_ORIGIN_NS)
        super().__init__(threshold(b, t), REGISTRY, genesis, clients=range(1, 10), chance=chance)
        self.lies: dict[int, Callable[[Reply], Reply | None]] = {}
        """What some servers make of their replies to questions."""
        self._client = self.new_client(Identity(UPKEEP_CLIENT, b"k" * 16), chance)
        self._ask = self.attach(self._client, Origin(False, UPKEEP_CLIENT, 1))
        self._wait(1.0)
        self.service = MetadataService(self, self.quorums.n, chance.getrandbits)

    # ---- servers

    def start(self, server: int) -> Replica:
        replica = super().start(server)
        replica.begin()
        return replica

    def commit(self, server: int) -> None:
        super().commit(server)
        if changes := self.replicas[server].changes():
            self._client.receive(server, changes, self.now)

    def arrive(self, server: int, origin: Origin, payload: bytes) -> None:
        self.spread(server, self.step(server, origin, payload))

    def fill_disks(self) -> None:
        for replica in self.replicas.values():
            replica.free_space = SpaceLevel.LOW

    def _wait(self, seconds: float) -> None:
        until = self.now + seconds
        while self.now < until:
            self.now += 0.1
            assert self.now < _SECONDS_MAX, "it does not end"
            for server in self.replicas:
                self.spread(server, self.tick(server))
        self._client.wall_ns = self.wall_ns

    # ---- the keeper

    def pass_time(self, client: Client) -> None:
        self._wait(0.1)
        client.tick(self.now)

    async def _finish(self, submit: Callable[..., int], *arguments: object):
        self.now += 0.001
        ticket = submit(*arguments, self.now)
        await trio.lowlevel.checkpoint()  # so that updates of several tasks can leave as a group
        return self.result(self._client, self._ask, ticket)

    async def query(self, *calls: Call) -> list[Answer]:
        return await self._finish(self._client.submit_query, calls)

    async def update(self, call: Call) -> bytes:
        return await self._finish(self._client.submit_update, call)

    async def recheck(self, kept: Sequence[CachedAnswer]) -> tuple[list[CachedAnswer], set[int]]:
        return await self._finish(self._client.submit_recheck, kept)

    async def ask(self, server: int, question, timeout_s: float) -> Reply | None:
        reply = None
        if server not in self.down:
            self.now += 0.02
            reply = await self._finish(self._client.submit_question, server, question)
            reply = self.lies.get(server, lambda same: same)(reply)
        if reply is None:
            await trio.sleep(timeout_s)
        return reply

    async def server_status(self, server: int, _timeout_s: float = 0.0) -> dict:
        self._wait(LOOK_S)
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
        with BlockInventory(self.quorums.n) as inventory:
            survey = ReferenceScan(self, SimpleNamespace(quorums=self.quorums), None, inventory, _quiet)
            await survey.find_files(lambda obj, _, root: roots.update({obj: root}), settle)
        return roots, survey.abandoned_records

    async def dump(self) -> DumpStats:
        return await Dump(self, self.quorums, _quiet).write(io.BytesIO())

    async def rebuild(self, server: int) -> dict[int, int]:
        """A server loses its disk and learns all anew; the litter."""
        self.start(server)
        return (await await_ready(self, self.quorums, server, _quiet))[1]

    # ---- the guest

    def histories(self, obj: int) -> dict[int, ReplicaHistory]:
        return {server: store.history(obj) for server, store in self.stores.items()}

    def method(
        self,
        views: Sequence[ObjectHistorySet],
        name: str = "void",
        kind: str | tuple[str, ...] = "junk",
        argument: bytes = NO_ARGUMENT,
    ) -> Request:
        """An update on objects of a claimed type."""
        types = (kind,) * len(views) if isinstance(kind, str) else kind
        objects = tuple(zip([view.obj for view in views], types, strict=True))
        operation = self.operation_of(Call(name, objects, argument, SUPERUSER), self.wall_ns)
        return Request(Kind.METHOD, GUEST, operation.session, operation, tuple(views))

    def on_unused(self, ids: Iterable[int], name: str = "void", kind: str = "junk") -> Request:
        return self.method([ObjectHistorySet(obj, ()) for obj in ids], name, kind)

    def repair(self, kind: Kind, *views: ObjectHistorySet, client: int = GUEST) -> Request:
        return Request(kind, client, bytes(16), None, views)

    def send(self, request: Request, servers: Iterable[int]) -> list[int]:
        """The servers that accept a request."""
        objects = tuple(view.obj for view in request.views)
        accepted = []
        for server in servers:
            for reply in self.deliver(server, Origin(False, request.client, 1), self.signed(request, server)):
                if parse_reply_untrusted(reply, (objects,), self.quorums.n)[1].status is Status.ACCEPTED:
                    accepted.append(server)
        return accepted
