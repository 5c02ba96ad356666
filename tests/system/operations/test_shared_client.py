"""Hundreds of mounts share one client's keys.  They are played by their connections and status records."""

import json
import resource
from contextlib import closing

import pytest
import trio

from qunfs.client.driver.registers import open_registers
from qunfs.host.mounts import MountRecord
from qunfs.host.processes import raise_descriptor_limit
from qunfs.maintenance.upkeep import mount_heartbeats, notices
from qunfs.net.limits import DEFAULT_NETWORK_LIMITS
from qunfs.net.tls import Peer
from tests.support.clusters import ASYNC, up
from tests.support.programs import done, qunfs
from tests.support.reactors import Node, poll_until

LIMIT = DEFAULT_NETWORK_LIMITS.connections_per_peer_max
MOUNTS = 256
CLIENT = ("--client", "client-1")
PATIENT = ("--check", "--timeout", 60)

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 4 * LIMIT, reason="ulimit -Hn is too low"),
]


@pytest.fixture
def made(tmp_path):
    """Return a running cluster that was started with the usual soft limit of 1,024 descriptors."""
    done("init", tmp_path / "c", "-b", 0, "--contents", "replicated", "--times", "gc_every=off,scrub_every=off")
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, before[1]))
    try:
        with up(tmp_path / "c", *ASYNC) as running:
            raise_descriptor_limit()
            yield running
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


def connect(node, made, count, port):
    """Try ``count`` more connections, and return the reasons for all failures so far."""
    for _ in range(count):
        before = len(node.connected) + len(node.dial_failures)
        node.reactor.dial(Peer("server", 0), made.servers[0].host, port)
        poll_until(lambda before=before: len(node.connected) + len(node.dial_failures) > before, node)
    return [reason for _, reason in node.dial_failures]


def test_commands_work_beside_256_mounts_and_name_the_limit_beyond_it(made):
    async def publish():
        async with open_registers(made, client="client-1") as registers:
            for place in range(MOUNTS):
                fields = mount_heartbeats.heartbeat_of(made, MountRecord(1, f"/{place}", "client-1", "", "", 5.0))
                assert await mount_heartbeats._find_place(registers, "client-1", fields, max(0, place - 1)) == place
                await notices.post(registers, f"mounts/client-1/{place}", "client-1", fields)
            return await mount_heartbeats.mounts_of(registers, "client-1")

    node = Node(made.client_tls("client-1"), made.peers, DEFAULT_NETWORK_LIMITS, lambda: 0.0)
    server = made.servers[0]
    with closing(node.reactor):
        assert not connect(node, made, 2 * MOUNTS, server.port)
        assert not connect(node, made, MOUNTS + 8, server.block_port)
        assert [one.mountpoint for one in trio.run(publish)] == [f"/{place}" for place in range(MOUNTS)]
        done("status", made.directory, *PATIENT, *CLIENT)

        assert str(LIMIT) in connect(node, made, LIMIT - 2 * MOUNTS + 1, server.port)[-1]
        ended = qunfs("status", made.directory, *PATIENT, "--json", *CLIENT)
        assert (ended.returncode, json.loads(ended.stdout)["health"]) == (3, "unknown")
        assert f"the limit is {LIMIT}" in json.loads(ended.stdout)["summary"]
        done("status", made.directory, *PATIENT, "--client", "client-2")
