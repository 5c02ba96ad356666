"""A running cluster with replicated contents, used without a mount."""

import json
import os
import secrets
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from time import time_ns
from typing import Any

import pytest
import trio
from typer.testing import CliRunner

from qunfs.admin.contents import surveying
from qunfs.admin.health import direct_queries
from qunfs.cli.program import program
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.draft import ContentsVersion, FileDraft
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.driver.client import open_client
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import Cluster
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep import job_records
from qunfs.maintenance.upkeep.garbage_collection import collect
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, fattr3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.server.blocks.supervisor import require_running
from tests.support.block_liars import lying


@dataclass
class User:
    survey: ReferenceScan
    service: MetadataService

    @property
    def blocks(self) -> BlockClient:
        return self.survey.holders.blocks

    @property
    def encrypted_store(self) -> EncryptedStore:
        """With nothing cached."""
        return EncryptedStore(self.blocks, self.survey.seal)

    async def create(self, name: bytes) -> int:
        return (await self.service.create(SUPERUSER, ROOT, name, createmode3.UNCHECKED, sattr3(mode=0o644))).obj

    async def attributes(self, name: bytes) -> fattr3:
        return (await self.service.lookup(SUPERUSER, ROOT, name)).obj_attributes

    async def store(self, data: bytes) -> ContentsVersion:
        draft = FileDraft(self.encrypted_store)
        draft.write(0, data)
        return await draft.store()

    async def commit(self, name: bytes, version: ContentsVersion) -> None:
        new = sattr3(size=version.size)
        done = await self.service.commit(SUPERUSER, await self.create(name), new, None, version.root, time_ns())
        assert done.status is nfsstat3.NFS3_OK

    async def write(self, name: bytes, data: bytes) -> ContentsVersion:
        version = await self.store(data)
        await self.commit(name, version)
        return version

    async def read(self, name: bytes, offset: int = 0) -> bytes:
        _, attributes, root = await self.service.contents(SUPERUSER, (await self.attributes(name)).fileid)
        draft = FileDraft(self.encrypted_store)
        draft.begin_at(ContentsVersion(root, attributes.size))
        return await draft.read(offset, attributes.size)

    async def empty_server(self, server: int) -> int:
        names = [listed.name for listed in await self.blocks.listing(server)]
        await self.blocks.condemn(server, names, time_ns())
        return sum(await self.blocks.delete(server, names, time_ns()))

    async def names(self) -> list[bytes]:
        listing = await self.service.readdir(SUPERUSER, ROOT, 0, bytes(8), 8192)
        return [entry.name for entry in listing.entries if entry.name not in (b".", b"..")]

    async def clear(self) -> None:
        for name in await self.names():
            await self.service.remove(SUPERUSER, ROOT, name)
        for server in range(self.blocks.cluster.n):
            await self.empty_server(server)


def said_here(*words: object, code: int = 0) -> str:
    """What a command says that runs in this process."""
    line = list(map(str, words))
    result = CliRunner().invoke(program(line), line, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.stdout if "--json" in line else result.output


@dataclass
class UpkeepCluster:
    cluster: Cluster

    def do(self, work: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
        async def run() -> Any:
            async with (
                open_client(self.cluster, None, REGISTRY) as core,
                surveying(core, "client-1", lambda _: None) as survey,
            ):
                with trio.fail_after(120):
                    return await work(User(survey, MetadataService(core, self.cluster.n, secrets.randbits)), *arguments)

        return trio.run(run)

    def text(self, command: str, *more: object, code: int = 0) -> str:
        return said_here(*command.split(), self.cluster.directory, *more, code=code)

    def json(self, command: str, *more: object, code: int = 0) -> Any:
        return json.loads(self.text(command, *more, "--json", code=code))

    def collect_at_once(self, *more: str, code: int = 0) -> Any:
        return self.json("contents gc", "--grace", "0", "--yes", *more, code=code)

    @contextmanager
    def liar(self, server: int, kind: str) -> Iterator[None]:
        try:
            with lying(self.cluster, server, kind):
                yield
        finally:
            require_running(self.cluster, [server])


def total(report: Any, figure: str) -> int:
    return sum(server[figure] for server in report["servers"])


DATA = os.urandom(2 * BLOCK_BYTES + 5)


AT_ONCE = ("--grace", "0", "--yes")


async def deleted(user: User, grace_ns: int = 1) -> int:
    return sum(swept.deleted for swept in (await collect(user.survey, grace_ns)).servers)


@pytest.fixture(autouse=True)
def patient_status(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the timeout of ``qunfs status``, which on a busy machine would otherwise omit the registers."""
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 60.0)


DAY = 86400


def record_of(
    made: Cluster, job: str = "gc", put: JobRecord | None = None, client: str = "client-1"
) -> JobRecord | None:
    async def run() -> JobRecord | None:
        async with open_registers(made, client=client) as registers:
            if put is not None:
                await job_records.write(registers, job, client, put)
            return await job_records.read(registers, job)

    return trio.run(run)
