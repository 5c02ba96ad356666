"""Block servers as processes, with the real client."""

import errno
import os
import signal
import socket
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from qunfs.admin.health.collect import block_servers
from qunfs.bench.system import processes_of
from qunfs.client.blocks import dispatcher
from qunfs.client.blocks.client import BlockClient
from qunfs.cluster import config_updates, keys
from qunfs.cluster.file import text_of
from qunfs.host import processes
from qunfs.net.blocks.messages import GET
from qunfs.net.blocks.names import SEALED_BYTES_MAX
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.server.blocks import priority, process
from qunfs.server.blocks.supervisor import block_pid, require_running
from tests.support.block_liars import lying
from tests.support.block_samples import blocks_of
from tests.support.clusters import started, temporary_replicas
from tests.support.cuts import deafen
from tests.support.killing import kill_replica
from tests.support.programs import qunfs, until

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def directory():
    with temporary_replicas(1, "sync", contents="replicated") as system:
        yield system.cluster.directory


@asynccontextmanager
async def client_of(directory, name=None):
    client = BlockClient(cluster.load(directory), name)
    with trio.fail_after(240):
        async with client.running():
            await until(lambda: not client.unreached())
            yield client


async def errno_of(operation):
    try:
        await operation
    except OSError as error:
        return error.errno


@pytest.mark.parametrize("tcp", ["", "1"])
@pytest.mark.usefixtures("patient_clients")
async def test_one_client_reads_what_another_has_put(directory, monkeypatch, tcp):
    monkeypatch.setenv("QUNFS_TCP", tcp)
    blocks = blocks_of(tcp, 40, SEALED_BYTES_MAX) | blocks_of(tcp, 300)
    async with client_of(directory) as writer, client_of(directory, "client-2") as reader:
        await writer.put(blocks)
        assert list(map(bytes, await reader.get(list(blocks)))) == list(blocks.values())
        assert await errno_of(reader.get([bytes(32)])) == errno.EIO
        assert await errno_of(writer.put({bytes(32): b"garbage"})) == errno.EINVAL
        await until(reader.free_space)


async def test_a_question_to_one_server_outlasts_a_cut_but_no_refusal(directory, monkeypatch):
    monkeypatch.setenv("QUNFS_TCP", "1")
    monkeypatch.setattr(dispatcher, "_DIRECT_S", 1e6)
    with trio.fail_after(120), socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        async with client_of(directory) as client:
            deafen(client._connections[0]._socket)
            assert await client.has(0, [bytes(32)]) == [False]

            dial = client._reactor.dial
            monkeypatch.setattr(client, "_dial", lambda server: dial(Peer("server", server), *nobody.getsockname()))
            client._connections[0].close("the server has ended")
            with pytest.raises(OSError, match="block server 0 does not answer"):
                await client.has(0, [bytes(32)])


async def test_a_block_server_gives_way_and_its_replica_does_not(directory):
    loaded = cluster.load(directory)
    blocks = block_pid(loaded, 0)
    replica = processes.replica_pid(loaded, 0)
    niceness = min(19, os.getpriority(os.PRIO_PROCESS, replica) + priority.NICENESS)
    await until(lambda: os.getpriority(os.PRIO_PROCESS, blocks) == niceness)
    assert os.getsid(blocks) == blocks
    group = Path(f"/proc/{blocks}/autogroup")
    if os.access(group, os.W_OK):
        await until(lambda: group.read_text().endswith(f" nice {priority.NICENESS}\n"))
        assert (await trio.Path(f"/proc/{replica}/autogroup").read_text()).endswith(" nice 0\n")


async def test_collection_is_for_keepers(directory):
    config_updates.add_client(directory, "guest", rights="ro")
    config_updates.add_client(directory, "user", squash="root")
    names = list(blocks := blocks_of("garbage", 600))
    async with client_of(directory) as upkeep_client:
        await upkeep_client.put_to(0, blocks)
        for name in ("guest", "user"):
            async with client_of(directory, name) as other:
                for forbidden in (other.listing(0), other.condemn(0, names, 2**62), other.delete(0, names, 2**62)):
                    assert await errno_of(forbidden) == errno.EACCES
                assert await errno_of(other.put(blocks_of(name, 1))) == (errno.EACCES if name == "guest" else None)
        assert all(await upkeep_client.condemn(0, names, (await upkeep_client.usage(0)).now_ns))
        listed = await upkeep_client.listing(0)
        while page := await upkeep_client.listing(0, listed[-1].name):
            listed += page
        assert [one.name for one in listed if one.condemned_ns] == sorted(names)
        await upkeep_client.pardon(0, names[:1])
        assert sum(await upkeep_client.delete(0, names, 2**62)) == 599
        assert await upkeep_client.has(0, names[:2]) == [True, False]
        assert await upkeep_client.get_from(0, names[:2]) == [blocks[names[0]], None]


@pytest.mark.long
async def test_quota_reserve_and_removal_hold_at_once(directory):
    loaded = config_updates.add_client(directory, "carol")
    first = blocks_of("first", 4)
    async with client_of(directory, "carol") as carol:
        await carol.put(first)
        keys.replace(directory / "cluster.toml", text_of(replace(loaded, reserve_bytes=2**62)))
        assert await errno_of(carol.put(blocks_of("full", 2))) == errno.ENOSPC
        assert await carol.get(list(first)) == list(first.values())
        keys.replace(directory / "cluster.toml", text_of(loaded))
        assert "81,920 bytes" in qunfs("client", "quota", directory, "carol", "--size", "80K").stderr
        await carol.put(blocks_of("within", 6))
        assert await errno_of(carol.put(blocks_of("beyond", 11))) == errno.EDQUOT
        config_updates.remove_client(directory, "carol")
        assert await errno_of(carol.get_from(0, list(first))) == errno.EHOSTUNREACH


async def test_a_client_that_does_not_read_or_talks_nonsense_harms_nobody(directory):
    (name,) = blocks = blocks_of("greed", 1, SEALED_BYTES_MAX)
    async with client_of(directory) as good, client_of(directory, "client-2") as bad:
        await good.put_to(0, blocks)
        greedy = bad._connections[0]
        garbled = bad._connections[1]
        pages = Path(f"/proc/{block_pid(good.cluster, 0)}/statm").read_text
        before = int(pages().split()[1])
        greedy.pause(True)
        for _ in range(5000):
            greedy.send(bytes((GET, 0)), name)
        greedy.flush()
        garbled.send_now(b"non", b"sense")
        await until(lambda: garbled.closed)
        for _ in range(30):
            assert await good.has(0, [name]) == [True]
        assert int(pages().split()[1]) - before < 2000


async def test_what_was_acknowledged_survives_a_kill_in_the_middle(directory):
    acknowledged = []

    async def write(client, task):
        for name, block in blocks_of(("killed", task), 100, 9000).items():
            if await errno_of(client.put_to(3, {name: block})):
                return
            acknowledged.append(name)
            if len(acknowledged) == 50:
                os.kill(pid, signal.SIGKILL)

    async with client_of(directory) as client, trio.open_nursery() as nursery:
        pid = block_pid(client.cluster, 3)
        for task in range(4):
            nursery.start_soon(write, client, task)
    async with client_of(directory) as client:
        assert len(acknowledged) >= 50
        assert all(await client.get_from(3, acknowledged))


@pytest.mark.parametrize(("kind", "reason"), [("wrong", "wrong-block"), ("none", "missing-blocks")])
async def test_a_liar_is_named(directory, kind, reason):
    blocks = blocks_of(kind, 150)
    with lying(cluster.load(directory), 4, kind):
        async with client_of(directory) as client:
            await client.put(blocks)
            while (4, reason) not in [(finding.server, finding.reason.value) for finding in client.findings()]:
                assert await client.get(list(blocks)) == list(blocks.values())
            assert {finding.server for finding in client.findings() if finding.proof} <= {4}


@pytest.mark.long
@pytest.mark.parametrize("kind", ["near", "trickle"])
async def test_a_liar_that_delays_blocks_causes_no_error(directory, kind, monkeypatch):
    monkeypatch.setenv("QUNFS_TCP", "1")
    blocks = blocks_of(kind, 30, 200_000)
    with lying(cluster.load(directory), 4, kind):
        async with client_of(directory) as client:
            await client.put(blocks)
            assert await client.get(list(blocks)) == list(blocks.values())


async def test_who_waits_is_told_why_and_can_be_given_up(tmp_path):
    client = BlockClient(cluster.create(tmp_path, b=0, clients=1, contents="replicated"))

    async def give_up(task):
        await until(lambda: "block servers are missing" in (client.waiting(0) or "") and client.give_up(task))

    async with client.running(), trio.open_nursery() as nursery:
        nursery.start_soon(give_up, trio.lowlevel.current_task())
        with pytest.raises(OperationGivenUp):
            await client.put(blocks_of(0, 1))


async def test_a_late_disk_is_not_overwritten_and_the_blocks_that_it_hides_are_a_loss(tmp_path):
    def point_at(name):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / "link").symlink_to(tmp_path / name)
        (tmp_path / "link").replace(made.blocks_directory(0))

    async def switch_to(name):
        before = block_pid(made, 0)
        point_at(name)
        await until(lambda: block_pid(made, 0) not in (None, before))
        return block_servers(made, made.client_tls(None))[0].losses

    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    early = blocks_of("early", 3)
    late = blocks_of("late", 3)
    point_at("disk")
    with started(made, [0]):
        async with client_of(made.directory) as client:
            await client.put(early)
            assert (await switch_to("below"), await switch_to("disk")) == (1, 0)
            await switch_to("below")
            await client.put(late)
            assert await switch_to("disk") == 1
            assert list(map(bytes, await client.get(list(early)))) == list(early.values())


@pytest.mark.parametrize("is_lowered", [True, False])
def test_a_disk_that_arrives_just_after_the_first_block_is_a_loss(tmp_path, monkeypatch, is_lowered):
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    directory = made.blocks_directory(0)
    directory.mkdir()
    process._open(made, 0, False).close()
    directory.rename(tmp_path / "disk")

    def step(service):
        store = service._handler.store
        store.require_in_place()
        monkeypatch.setattr(store._ledger, "blocks", 1)
        directory.rename(tmp_path / "below")
        (tmp_path / "disk").rename(directory)

    monkeypatch.setattr(process.BlockService, "listen", lambda _: None)
    monkeypatch.setattr(process.BlockService, "step", step)
    monkeypatch.setattr(process.malloc_tuning, "keep_freed", lambda: None)
    monkeypatch.setattr(priority, "lower_process", lambda: None)
    monkeypatch.setattr(priority, "lower_session", lambda: is_lowered)
    assert process.run(made, 0, durable=False) == 1
    with closing(process._open(made, 0, False)) as store:
        assert store.losses.count() == 1


def test_a_link_to_a_missing_disk_is_reported(tmp_path, caplog):
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    made.blocks_directory(0).symlink_to(tmp_path / "disk")
    assert process.run(made, 0, durable=False) == 1
    assert "mount its disk" in caplog.text
    assert (os.listdir(tmp_path), made.blocks_marker(0).exists()) == (["c"], False)


def test_a_block_server_comes_and_goes_with_its_replica():
    with temporary_replicas(0, "async", clients=1) as system:
        where = system.cluster.directory
        disk = system.scratch / "disk"
        assert len(processes_of(where)) == 1
        system.cluster.blocks_directory(0).symlink_to(disk)
        refusal = qunfs("contents", "enable", where).stderr
        assert f"block server 0 does not listen: {system.cluster.blocks_directory(0)} links to {disk}" in refusal
        disk.mkdir()
        require_running(loaded := cluster.load(where), [0])
        pid = block_pid(loaded, 0)
        kill_replica(loaded, 0)
        assert not processes.wait_gone([pid], 60)
        (disk / "index.db").write_bytes(b"damaged" * 1000)
        assert "1 block server listens" in qunfs("up", where).stderr
        assert qunfs("down", where).returncode == 0
        assert not processes_of(where)
