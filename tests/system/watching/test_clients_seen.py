"""Real replicas tell a program that misses one of them from one that needs only some."""

import secrets

import pytest
import trio

from qunfs import cluster
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.health.stop_safety import faults
from qunfs.client.driver.client import QuClient, open_client
from qunfs.client.driver.registers import open_registers
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from tests.support.clusters import started

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    made = cluster.create(tmp_path_factory.mktemp("clients") / "c", b=1, clients=2)
    with started(made, range(made.n)):
        yield made


async def faulty(made):
    """Ask with the keys of client-1."""
    return [(one.code.name, one.server) for one in faults(await trio.to_thread.run_sync(collect_servers, made))]


@pytest.mark.parametrize("client", ["client-1", "client-2"])
async def test_registers_need_only_some_servers(made, client):
    async with open_registers(made, client=client) as registers:
        assert registers.variant.n < made.n
        assert await faulty(made) == []
        await registers.write("name", b"value")
        assert await faulty(made) == []


@pytest.mark.parametrize(("client", "is_idle"), [("client-1", False), ("client-2", False), ("client-2", True)])
async def test_a_program_that_misses_a_server_is_seen_whoever_asks(made, client, is_idle, monkeypatch):
    dial = QuClient._dial
    monkeypatch.setattr(QuClient, "_dial", lambda self, server: None if server == 5 else dial(self, server))
    async with open_client(made, client, REGISTRY) as core:
        if not is_idle:
            await MetadataService(core, made.n, secrets.randbits).getattr(SUPERUSER, ROOT)
        assert await faulty(made) == [("CLIENT_CUT_OFF", 5)]
