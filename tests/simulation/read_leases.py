"""Runs of four other workloads in which clients hold read leases (docs/internals/leases.md).

The workloads' own oracles judge each leased answer.  In addition, no lease may be usable while it is stale, even if
nobody reads just then.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import trio

from qunfs.objects import REGISTRY
from qunfs.objects.ids import type_of
from qunfs.protocol.client.read_leases import LeasedVersion
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.read_leases import permissions_id
from tests.simulation.delegations import DelegationsWorld
from tests.simulation.delegations_liars import LeaseLiar
from tests.simulation.disks import DisksWorld, Forgetful
from tests.simulation.files import Core
from tests.simulation.incarnation_liars import IncarnationLiar
from tests.simulation.liars import Liar
from tests.simulation.network import BROKEN_NOTICE_S, Link, Node
from tests.simulation.oracles import Violation
from tests.simulation.read_leases_nodes import (
    HOARDER,
    RATES,
    FalselyGranting,
    Granting,
    LeasingClient,
    LeasingMount,
    LedgerReader,
    usable,
)
from tests.simulation.resizes import LAST_READER, ResizeWorld
from tests.simulation.resizes_clients import ResizeClient, sleep
from tests.simulation.resizes_ledgers import reading
from tests.simulation.resizes_servers import Gated, TwoFaced
from tests.simulation.servers import READ_ONLY, BenignServer
from tests.simulation.watched import Change
from tests.simulation.world import Plan, World
from tests.support import ledgers
from tests.support.ledgers import unpack

READER: Final = LAST_READER + 1
OPERATIONS: Final = (45, 80)
"""The lengths of runs.  Only the shorter histories can be searched for a linearization."""
NOBODY: Final = -1
"""A client to whom all queued updates are those of others."""


def _mixed(mixin: type, server: type) -> type:
    return type(server.__name__, (mixin, server), {})


def _notice_s(chance: Random, end: Node) -> float:
    """Return how long a node takes to notice a broken link.  The reader mostly needs longer than a term."""
    return 0.7 if end.address == ("client", READER) and chance.random() < 0.9 else BROKEN_NOTICE_S


class _Checked(World):
    """A run that checks all leases whenever one could become stale: after each commit, and each step of a client."""

    SERVER = _mixed(Granting, BenignServer)

    def committed(self, server: int, changes: Sequence[Change]) -> None:
        super().committed(server, changes)
        self.check_leases()

    def check_leases(self) -> None:
        for node in self.clients:
            if node.up and isinstance(node, LeasingClient):
                for obj, cached in usable(node.client, node.lease_clock()).items():
                    self._check_lease(node, obj, cached)

    def _check_lease(self, node: LeasingClient, obj: int, cached: LeasedVersion) -> None:
        newest = self.oracles.established[obj][-1]
        if cached.version != newest.src.pack():
            raise Violation(f"stale: {node.address} has a lease on {self.name_of(obj)} that misses {newest}")


class LeasedLedgers(_Checked):
    """A run that is slow enough for terms to end, with faults that strike all of a reader's servers at once."""

    CLIENT = LedgerReader
    LIAR = _mixed(FalselyGranting, Liar)

    def _make_weather(self) -> None:
        super()._make_weather()
        self.network.notice_s = partial(_notice_s, self.chance)
        self.think_s = self.chance.choice((0.03, 0.1, 0.2))
        self._fault_every_s = 0.1
        self.rates["crash of client"] /= 10
        self.rates["missed recall"] = self.chance.choice((0.05, 0.3, 0.5))

    def _make_servers(self) -> None:
        self.registry = ledgers.with_read_leases(self.registry)
        super()._make_servers()

    def _check_lease(self, node: LeasingClient, obj: int, cached: LeasedVersion) -> None:
        ledger = permissions_id(obj)
        if ledger not in self.ledgers:
            super()._check_lease(node, obj, cached)
            return
        newest = self.oracles.established[ledger][-1]
        self.seen["permissions leased through a change"] += cached.version != newest.src.pack()
        if {answer for answer, _ in cached.answers.values()} != {
            ledgers.permissions_at(len(self.oracles.entries(ledger)))
        }:
            raise Violation(f"stale: {node.address} has permissions of {self.name_of(ledger)} that miss {newest}")

    def _grant_rights(self, correct: int) -> None:
        super()._grant_rights(correct)
        self.rights.update(dict.fromkeys((READER, HOARDER), READ_ONLY))

    def _make_clients(self) -> None:
        super()._make_clients()
        readers = self.chance.choice(((READER,), (READER,), (HOARDER, READER)))
        self.clients += [self.CLIENT(self, index, 0, 1, read_only=True) for index in readers]
        self._operations_wanted = self.chance.choice(OPERATIONS)

    def _fault(self) -> None:
        super()._fault()
        running = [server for server in self.servers if isinstance(server, BenignServer) and server.up]
        for server in running:
            server.replica.leases.sweep(self.clock.now)
        reader = self.clients[-1]
        held = usable(reader.client, reader.lease_clock())
        leased = [obj for obj in self.ledgers if obj in held or permissions_id(obj) in held]
        if leased and self.more_work() and self.chance_of("missed recall"):
            self._keep_recalls_from(reader, running)
            self.clients[0].submit("append", (self.chance.choice(leased),))

    def _keep_recalls_from(self, reader: LeasingClient, running: list[BenignServer]) -> None:
        fault = self.chance.choice(("is cut off", "is disconnected", "loses notices", "outlives all servers"))
        self.trace(f"{reader.address} {fault}")
        if fault == "loses notices":
            reader.loses_notices_until = self.clock.now + 0.1
        for server in running:
            if fault == "is cut off":
                self.network.block(server.address, reader.address, 0.7)
            elif fault == "is disconnected" and server.index in reader._links:
                self.network.break_link(reader._links[server.index])
            elif fault == "outlives all servers":
                server.crash()
                self.clock.after(0.01, server.restart)


class LeasedDisks(LeasedLedgers, DisksWorld):
    """The same with lost disks."""

    SERVER = _mixed(Granting, Forgetful)
    LIAR = _mixed(FalselyGranting, IncarnationLiar)

    def _make_weather(self) -> None:
        super()._make_weather()
        self._lost_every_s = 1.0


class LeasedDelegations(_Checked, DelegationsWorld):
    """A run in which leases must not hide the updates that mounts have queued."""

    CLIENT = LeasingMount
    LIAR = _mixed(FalselyGranting, LeaseLiar)

    def _make_oracles(self) -> None:
        super()._make_oracles()
        self.registry.leased.update(REGISTRY.leased)

    def _step(self) -> None:
        reader = self.chance.choice((self.reader, self.clients[0]))
        for _ in range(self.chance.choice((0, 3))):
            self._look(reader, 0)
            self._await_answers(reader)
        super()._step()

    def _check_lease(self, node: LeasingClient, obj: int, cached: LeasedVersion) -> None:
        super()._check_lease(node, obj, cached)
        for (method, argument, credentials), (answer, _) in cached.answers.items():
            call = Call(method, ((obj, type_of(obj)),), argument, credentials)
            if any(asked.meets(call) for asked in self.oracles.owed()):
                self.readers.check(self.readers.begin(NOBODY), [call], [Answer(answer, None)])


class _Opening(Granting, Gated):
    def on_called(self, link: Link) -> None:
        was_switched = self.is_switched
        super().on_called(link)
        if self.world.is_new and self.is_switched and not was_switched:
            self.replica.leases.wait_out_unknown(self.world.clock.now)


class LeasedResize(ResizeWorld):
    """A resize with one more mount, which keeps reading and is slow to notice the seal."""

    SERVER = _Opening
    LIAR = _mixed(FalselyGranting, TwoFaced)

    def run(self) -> None:
        self.old.network.notice_s = partial(_notice_s, self.chance)
        self._reader = ResizeClient(self, READER)
        self._rate = self.chance.choice(RATES)
        self._reader.run(self._keep_reading)
        super().run()
        self.seen.update(self._reader.client.counters)
        for server in self.old.correct() + self.new.correct():
            self.seen.update(server.replica.counters)

    async def _rush(self) -> None:
        """Half of the seals come at a quiet time, since updates would leave the reader no lease."""
        if self.chance.random() < 0.5:
            await super()._rush()
        else:
            await trio.sleep(0.3)
            self.is_sealing = True
            self._work_left = 0
            for part in self._on_files:
                part.note_seal()

    def _follow(self) -> None:
        self.clock.after(self.chance.choice((0.0, 0.6, 0.6)), self._reader.follow)
        super()._follow()

    async def _keep_reading(self) -> None:
        while True:
            for obj in self.ledgers.objects:
                work = self.ledgers.begin([obj])
                call = reading([obj])
                answer = self._reader.client.leased_answer(call, self._rate * self.clock.now)
                self.ledgers.fetched(work, unpack((answer or (await Core().query(call))[0]).value))
                work.ended = self.clock.now
            await sleep(self.chance.expovariate(30))

    async def _work(self, mount: ResizeClient) -> None:
        await super()._work(mount)
        for obj, cached in usable(self._reader.client, self._rate * self.clock.now).items():
            for answer, _ in cached.answers.values():
                self.ledgers.fetched(self.ledgers.begin([obj]), unpack(answer))


WORLDS: Final = (LeasedLedgers, LeasedDisks, LeasedLedgers, LeasedDelegations, LeasedResize)


def with_read_leases(plan: Plan, trace: Callable[[str], None] | None = None) -> World | ResizeWorld:
    """Return the run of the workload that the seed chooses."""
    return WORLDS[plan.seed % len(WORLDS)](plan, trace)
