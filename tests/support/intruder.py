"""This module has block servers that run in the test's process, and a client with all rights that forges snapshots."""

import errno
import os
import secrets
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import pytest
import trio
from msgspec import structs

from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.blocks.request_queue import BlockJob
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.maintenance.snapshots.catalog import FORMAT, Catalog, Snapshot, SnapshotHeader
from qunfs.maintenance.snapshots.scrubbing import scrub_all
from qunfs.maintenance.snapshots.table import ID_BYTES, TableBuilder
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.maintenance.upkeep.inventory import BlockInventory
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.scrubbing import ScrubResult
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.net.blocks import messages, placing
from qunfs.net.blocks.messages import GET, PUT, QUESTION, BlockRequest, BlockStatus, CatalogRow, Verb
from qunfs.net.blocks.names import name_of
from qunfs.nfs.service import MetadataService
from qunfs.objects import state
from qunfs.objects.codes import ftype3
from qunfs.objects.ids import ROOT, is_directory, new_id
from qunfs.protocol.model.evidence import Finding
from qunfs.server.blocks import index, pins
from qunfs.server.blocks.request_handler import Answer, RequestHandler
from qunfs.server.blocks.store import BlockStore
from tests.support.upkeep_cluster import User

DAY_S: Final = 86400
DAY_NS: Final = DAY_S * 10**9
NEVER: Final = 1 << 62
UPKEEP, OPERATOR, INTRUDER, ACCOMPLICE = (f"client-{number}" for number in range(1, 5))

Table = dict[tuple[int, bytes], bytes]
"""A table has a value for each id and key."""
Lie = Callable[[BlockRequest, Answer], Answer]


class Servers:
    """These are real stores and answerers without sockets."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self._directory = directory
        self.all = range(cluster.n)
        self.lies: dict[int, Lie] = {}
        self.down: set[int] = set()
        self.disconnected: set[int] = set()
        """Jobs wait for these servers and take them back, unlike those that are ``down``, which only do not answer."""
        self.behind_ns = [0] * cluster.n
        """Lowering this lets time pass at a server."""
        self.wrong_ns = [0] * cluster.n
        """This changes only a server's date."""
        self.before: Callable[[str, int, BlockRequest], Awaitable[None]] | None = None
        """This is awaited before each request, with the client and the server."""
        self.core: QuClient | None = None
        """All users share this connection to the replicas, since those know nothing of snapshots."""
        self.answerers = [self._open(server) for server in self.all]

    def folder(self, server: int) -> Path:
        return self._directory / str(server)

    def restart(self, server: int, without: str = "") -> None:
        """Start a server again, perhaps without one of its files."""
        self.answerers[server].store.close()
        if without:
            (self.folder(server) / without).unlink()
        self.answerers[server] = self._open(server)

    def restart_in_turn(self, nursery: trio.Nursery) -> list[int]:
        """Restart a server at its first request of each kind while all others are up.  Return the list of restarts."""
        seen: set[tuple[int, int, int]] = set()
        restarts: list[int] = []

        async def come_back(server: int) -> None:
            await trio.sleep(0.001)
            self.restart(server)
            self.disconnected.clear()

        async def before(_: str, server: int, request: BlockRequest) -> None:
            key = (server, request.kind, request.detail)
            if not self.disconnected and key not in seen and (server, QUESTION, Verb.CONDITION) in seen:
                seen.add(key)
                restarts.append(server)
                self.disconnected.add(server)
                nursery.start_soon(come_back, server)
                raise OSError(errno.EHOSTUNREACH, "it does not answer")
            if asks(request, Verb.CONDITION):
                seen.add(key)

        self.before = before
        return restarts

    def replace(self, server: int) -> None:
        """Give a server an empty disk."""
        self.answerers[server].store.close()
        shutil.rmtree(self.folder(server))
        self.answerers[server] = self._open(server)

    def close(self) -> None:
        for answerer in self.answerers:
            answerer.store.close()
        shutil.rmtree(self._directory)

    def _open(self, server: int) -> RequestHandler:
        self.folder(server).mkdir(parents=True, exist_ok=True)

        def uptime() -> int:
            return time.monotonic_ns() - self.behind_ns[server]

        def date() -> int:
            return time.time_ns() - self.behind_ns[server] + self.wrong_ns[server]

        with pytest.MonkeyPatch.context() as patch:  # Nothing here has to outlast a crash.
            for module in (index, pins):
                patch.setattr(module, "_SCHEMA", module._SCHEMA.replace("synchronous = FULL", "synchronous = OFF"))
            patch.setattr(os, "fsync", lambda _: None)
            store = BlockStore(self.folder(server), bytes(32), False, date, uptime)
        answerer = RequestHandler(store, self.cluster.quorums)
        answerer.follow(self.cluster, server)
        store.space.reserve_bytes = 0
        return answerer

    @asynccontextmanager
    async def user(self, client: str = UPKEEP) -> AsyncIterator[User]:
        """Provide a client of these servers and of the cluster's replicas."""
        assert self.core is not None
        core: Any = _Renamed(self.core, self.cluster.client(client).index)
        with BlockInventory(self.cluster.n) as inventory, trio.fail_after(120):
            seal = ContentsCipher(self.cluster.contents_key(client))
            survey = ReferenceScan(core, BlockServerGroup(Direct(self, client)), seal, inventory, lambda *_: None)
            yield User(survey, MetadataService(self.core, self.cluster.n, secrets.randbits))

    async def take(self, client: str = UPKEEP) -> Snapshot:
        async with self.user(client) as user:
            return (await SnapshotCreator(user.survey).take(7 * DAY_S)).snapshot

    async def scrub(self, client: str = UPKEEP) -> ScrubResult:
        async with self.user(client) as user:
            return await scrub_all(user.survey)

    def catalog(self) -> Catalog:
        return Catalog(BlockServerGroup(Direct(self, UPKEEP)), ContentsCipher(self.cluster.contents_key(UPKEEP)))

    async def ids(self) -> list[str]:
        return [snapshot.id for snapshot in await self.catalog().snapshots()]

    def forger(self, client: str = INTRUDER) -> Forger:
        return Forger(Direct(self, client), ContentsCipher(self.cluster.contents_key(client)))


class _Renamed:
    """This is a connection to the replicas that tells another client's number."""

    def __init__(self, core: QuClient, number: int) -> None:
        self._core = core
        self.index = number

    def __getattr__(self, name: str) -> Any:
        return getattr(self._core, name)


class Direct(BlockClient):
    """This client calls the answerers.  A read asks all servers in turn."""

    def __init__(self, servers: Servers, name: str) -> None:
        self._servers = servers
        self._name = name
        self._cluster = servers.cluster

    def findings(self) -> list[Finding]:
        return []

    def excused_s(self, server: int) -> float:
        return 0.0

    def unreached(self) -> list[int]:
        return sorted(self._servers.disconnected)

    async def _run(self, jobs: list[BlockJob]) -> list[Any]:
        await trio.lowlevel.checkpoint()
        return [await self._do(job) for job in jobs]

    async def _do(self, job: BlockJob) -> Any:
        up = [server for server in job.order if server not in self._servers.down | self._servers.disconnected]
        if not up:
            raise OSError(errno.EHOSTUNREACH, "it does not answer")
        if job.kind == QUESTION:
            request = messages.parse_request_untrusted(bytes([QUESTION, job.verb]) + job.body)
            return messages.parse_answer_untrusted(job.verb, job.body, memoryview(await self._send(up[0], request)))
        if job.kind == PUT:
            for server in up[: placing.copies(self._cluster.quorums)]:
                await self._send(server, BlockRequest(PUT, 0, [job.name], job.body))
            return None
        for server in up:
            if name_of(block := await self._send(server, BlockRequest(GET, 0, [job.name]))) == job.name:
                return memoryview(block)
        if not job.direct:
            raise placing.error_of(BlockStatus.MISSING)
        return None

    async def _send(self, server: int, request: BlockRequest) -> bytes:
        servers = self._servers
        if servers.before:
            await servers.before(self._name, server, request)
        answer = servers.answerers[server].answer(self._cluster.client(self._name), request)
        assert answer is not None
        status, body = servers.lies[server](request, answer) if server in servers.lies else answer
        if status not in (BlockStatus.OK, BlockStatus.MISSING):
            raise placing.error_of(status)
        return body


def asks(request: BlockRequest, verb: Verb) -> bool:
    return request.kind == QUESTION and request.detail == verb


def listing_only(rows: Callable[[], Sequence[CatalogRow]]) -> Lie:
    """Return the lie of a server that makes up its catalog."""
    return lambda request, honest: (
        (BlockStatus.OK, messages.pack_catalog(rows())) if asks(request, Verb.CATALOG) else honest
    )


def denying(request: BlockRequest, honest: Answer) -> Answer:
    """Promise everything, and then list nothing and serve nothing."""
    if asks(request, Verb.PIN):
        return BlockStatus.OK, b"\1" * len(request.names)
    if asks(request, Verb.CATALOG):
        return BlockStatus.OK, b""
    return (BlockStatus.MISSING, b"") if request.kind == GET else honest


class Forger:
    """A forger has all rights and the contents key."""

    def __init__(self, blocks: BlockClient, seal: ContentsCipher) -> None:
        self.blocks = blocks
        self._seal = seal
        self._unput: dict[bytes, bytes] = {}
        self.until_ns = time.time_ns() + 20 * DAY_NS

    def add(self, plain: bytes) -> bytes:
        """Return the name of a block, which is stored with the next head."""
        sealed = self._seal.seal(plain)
        self._unput[name_of(sealed)] = sealed
        return name_of(sealed)

    def head(self, top: tuple[int, bytes], **fields: Any) -> bytes:
        head = SnapshotHeader(
            FORMAT, "", time.time_ns(), 20 * DAY_S, self.until_ns, False, top[0], top[1].hex(), *[0] * 8
        )
        return structs.replace(head, **fields).pack()

    def build(self, table: Table) -> tuple[int, bytes]:
        builder = TableBuilder(self.add)
        for (obj, key), value in sorted(table.items()):
            builder.add(obj.to_bytes(ID_BYTES) + key, value)
        return builder.finish()

    async def enter(self, plains: Sequence[bytes], at: Iterable[int] | None = None) -> list[bytes]:
        """Have servers list some blocks, as far as they do, and return the names."""
        await self.blocks.put(self._unput)
        self._unput = {}
        names = list(map(self.add, plains))
        heads = self._unput
        self._unput = {}
        for server in range(self.blocks.cluster.n) if at is None else at:
            await self.blocks.put_to(server, heads)
            await self.blocks.pin(server, names, self.until_ns)
            for name in names:
                await self.blocks.enter(server, name, self.until_ns)
        return names

    async def forge(self, table: Table, at: Iterable[int] | None = None, **fields: Any) -> str:
        """Enter a snapshot with any rows, and return its full id."""
        return (await self.enter([self.head(self.build(table), **fields)], at))[0].hex()

    def heads(self, count: int) -> list[bytes]:
        """Return the heads of so many sound snapshots of an empty file system."""
        top = self.build(directory(ROOT, {}))
        return [self.head(top, files=number) for number in range(count)]

    async def flood(self, count: int, at: Iterable[int] | None = None) -> list[bytes]:
        """Enter so many sound snapshots."""
        return await self.enter(self.heads(count), at)

    async def wipe(self, server: int, names: Sequence[bytes] | None = None) -> int:
        """Try all that might delete some blocks or all, and return how many went."""
        names = [one.name for one in await self.blocks.listing(server)] if names is None else names
        for until_ns in (0, 1, time.time_ns() - 1):
            await self.blocks.pin(server, names, until_ns)
        await self.blocks.pin(server, [], 0)
        await self.blocks.condemn(server, names, time.time_ns())
        return sum(await self.blocks.delete(server, names, NEVER))


def some_id(number: int, is_dir: bool = False) -> int:
    """Return an id that is the same in each run."""
    return new_id(0, 6, is_dir, lambda _: 1000 + 6 * number)


def attributes(kind: int, **fields: Any) -> bytes:
    row = state.Attributes(kind, 0o755, 1 + (kind == ftype3.NF3DIR), 0, 0, 0, (0, 0), 1, 1, 1, b"", 0)
    for name, value in fields.items():
        setattr(row, name, value)
    return row.pack()


def directory(obj: int, entries: Mapping[bytes, int], parent: int = ROOT) -> Table:
    """Return the rows of a sound directory."""
    header = state.DirectoryHeader(parent, state.FIRST_COOKIE + len(entries), len(entries))
    rows = {state.ATTRIBUTES_ROW: attributes(ftype3.NF3DIR, size=4096), state.DIRECTORY_ROW: header.pack()}
    for cookie, (name, child) in enumerate(entries.items(), state.FIRST_COOKIE):
        kind = ftype3.NF3DIR if is_directory(child) else ftype3.NF3REG
        rows |= {state.entry_key(name): state.pack_entry(child, kind, cookie), state.cookie_key(cookie): name}
    return {(obj, key): value for key, value in rows.items()}
