"""What docs/reference/api.md promises, held against unfinished writes, busy programs, changed keys and bad disks."""

import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path

import pytest
import trio
import trio.testing

from qunfs import cluster
from qunfs.client.driver.registers import open_registers
from qunfs.cluster.config_updates import add_client, remove_client, rotate_client
from qunfs.cluster.signatures import ClientSignatures
from qunfs.host import processes
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.store.interface import MemoryRows
from qunfs.registers.client import RegisterClient
from qunfs.registers.limits import QUOTA_BYTES, VALUE_BYTES_MAX
from qunfs.registers.messages import STORE
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table
from qunfs.registers.variants import a_dissemination, self_timed_dissemination, u_dissemination, u_masking
from qunfs.server import restarts, service
from qunfs.server.disk_rows import DiskRows
from tests.support.clusters import temporary_replicas
from tests.support.disks import disk
from tests.support.killing import kill_replica

pytestmark = pytest.mark.full


WALL_NS = 1_800_000_000 * 10**9
TIMEOUT_S = 60.0
LARGE = bytes(VALUE_BYTES_MAX)


class ScriptedRegisters:
    """Real clients and servers with real signatures; the test says who hears what."""

    def __init__(self, directory, variant, quota=QUOTA_BYTES):
        self.variant = variant
        self.quota = quota
        self.now = 0.0
        self.tables = [Table(MemoryRows()) for _ in range(variant.n)]
        self.numbers = {}
        self.reload(cluster.create(directory / "c", b=1))

    def reload(self, new):
        self.cluster, keys = new, ClientSignatures(new)
        self.servers = [RegisterServer(table, keys.writers, keys, self.quota) for table in self.tables]

    def client(self, name):
        number = self.cluster.client(name).index
        client = RegisterClient(self.variant, number, ClientSignatures(self.cluster, name))
        client.wall_ns = WALL_NS
        self.numbers[client] = number
        return client

    def run(self, client, without=(), stores_lost=()):
        """The completions of some simulated minutes."""
        done = []
        for _ in range(200):
            outgoing, completions = client.take_output()
            done += completions
            for server, payload in outgoing:
                if server not in without and not (payload[0] == STORE and server in stores_lost):
                    client.receive(server, self.servers[server].step(self.numbers[client], payload, WALL_NS), self.now)
            if not outgoing:
                self.now += 2.0
                client.tick(self.now)
        return done

    def write(self, client, value, name=b"x", without=()):
        client.submit_write(name, value, self.now)
        return self._result(client, without)

    def read(self, name=b"x", without=()):
        client = self.client("client-3")
        client.submit_read(name, self.now)
        return self._result(client, without)

    def _result(self, client, without):
        done = self.run(client, without)
        assert done, "the operation neither ends nor fails"
        if done[0].error is not None:
            raise done[0].error
        return done[0].result


@pytest.fixture
def system():
    with temporary_replicas(1, "async") as made:
        yield made


@pytest.fixture
def single():
    with temporary_replicas(0, "sync") as made:
        yield made


# ---- changed keys


@pytest.mark.parametrize("variant", [u_dissemination(1), a_dissemination(1)], ids=lambda variant: variant.name)
def test_a_writer_that_has_not_heard_of_a_new_client_does_not_lose_its_write_in_silence(tmp_path, variant):
    stage = ScriptedRegisters(tmp_path, variant)
    behind = stage.client("client-1")
    stage.reload(add_client(stage.cluster.directory, "new"))
    stage.write(stage.client("new"), b"old")
    with suppress(QunfsError):
        stage.write(behind, b"new")
        assert stage.read() == b"new"


def test_what_is_written_after_a_rotation_is_not_undone_by_an_older_value(tmp_path):
    """Nobody lies: server 3 is outside the later quorums."""
    stage = ScriptedRegisters(tmp_path, u_dissemination(1))
    stage.write(stage.client("client-2"), b"ancient", without=[0])
    stage.write(stage.client("client-1"), b"present", without=[3])
    stage.reload(rotate_client(stage.cluster.directory, "client-1"))
    stage.write(stage.client("client-1"), b"present", without=[3])
    assert stage.read(without=[0]) == b"present"


# ---- unfinished writes


@pytest.mark.parametrize("variant", [u_dissemination(1), u_masking(1)], ids=lambda variant: variant.name)
def test_a_write_comes_after_one_that_the_same_client_has_cancelled(tmp_path, variant):
    stage = ScriptedRegisters(tmp_path, variant)
    writer = stage.client("client-1")
    for name, cancelled, complete in (b"x", b"a", b"b"), (b"y", b"b", b"a"):  # the digests in either order
        ticket = writer.submit_write(name, cancelled, stage.now)
        stage.run(writer, stores_lost=range(variant.witnesses(), variant.n))
        writer.cancel(ticket, stage.now)
        stage.write(writer, complete, name, without=[0])
        assert stage.read(name, without=[variant.n - 1]) == complete


# ---- quotas


def test_a_write_that_one_server_refuses_waits_for_another_and_can_say_why(tmp_path):
    """Each write goes to a quorum only, so correct servers never agree on what a client has used."""
    stage = ScriptedRegisters(tmp_path, u_dissemination(1), quota=3 * VALUE_BYTES_MAX + 1000)
    writer = stage.client("client-1")
    for server in (1, 2, 3):
        stage.write(writer, LARGE, b"%d" % server, without=[server])
    writer.submit_write(b"x", LARGE, stage.now)
    assert not stage.run(writer, without=[3])
    assert "at the servers [0] this client has written its" in writer.rounds()[0].reasons()
    assert [done.error for done in stage.run(writer)] == [None]


def test_a_write_that_every_server_refuses_does_not_pass_for_delivered(tmp_path):
    stage = ScriptedRegisters(tmp_path, a_dissemination(1), quota=100_000)
    writer = stage.client("client-1")
    names = {writer.submit_write(name, LARGE, stage.now): name for name in (b"x", b"y")}
    written = [names[done.ticket] for done in stage.run(writer) if done.error is None]
    assert [name for name in written if stage.read(name) is None] == [b"y"]
    assert writer.channels.lacking(writer.channels.last) == [0, 1, 2]


# ---- the driver


async def test_a_reader_that_was_busy_does_not_hold_the_bound_against_correct_servers(system, monkeypatch):
    """Server 1 has forgotten everything.  The long replies of server 0 wait for the reader, not the other way round."""
    variant = self_timed_dissemination(1, 0, TIMEOUT_S)
    values = []
    async with open_registers(system.cluster, variant) as registers:
        await registers.write("x", LARGE)
        assert await registers.flush(TIMEOUT_S) == []
    kill_replica(system.cluster, 1)
    shutil.rmtree(system.cluster.registers_directory(1))
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    processes.start_and_wait(system.cluster, [1], system.arguments, module="tests.registers.forgetful_server")

    async def read():
        values.append(await registers.read("x"))

    async with open_registers(system.cluster, variant) as registers, trio.open_nursery() as nursery:
        for _ in range(64):
            nursery.start_soon(read)
        while registers.statistics().get("operations", 0) < 64:
            await trio.lowlevel.checkpoint()
        # The clock jumps as if the program had computed for longer than the bound.
        monkeypatch.setattr(time, "monotonic", lambda real=time.monotonic: real() + 1.5 * variant.bound_s)
    assert values.count(None) == 0


def test_writes_are_still_delivered_when_ctrl_c_meets_the_pump(single, monkeypatch):
    monkeypatch.setattr("qunfs.client.driver.registers.Registers.flush.__defaults__", (TIMEOUT_S,))
    variant = a_dissemination(0)

    async def interrupted():
        async with open_registers(single.cluster, variant) as registers:
            on_frames = registers.on_frames

            def once(batch):
                if len(written) >= 64 and trio.lowlevel.current_task().name.endswith("pump"):
                    registers.on_frames = on_frames
                    signal.raise_signal(signal.SIGINT)
                on_frames(batch)

            async def write(name):
                await registers.write(name, LARGE)
                written.append(name)

            registers.on_frames = once
            async with trio.open_nursery() as nursery:
                for number in range(64):
                    nursery.start_soon(write, b"%d" % number)
            await trio.sleep(TIMEOUT_S)

    async def lost():
        async with open_registers(single.cluster, variant) as registers:
            return [name for name in written if await registers.read(name) is None]

    written = []
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises((KeyboardInterrupt, BaseExceptionGroup)):
            trio.run(interrupted)
    finally:
        signal.signal(signal.SIGINT, before)
    assert len(trio.run(lost)) == 0


async def test_flush_does_not_wait_for_writes_that_begin_after_it(single):
    async def keep_writing(name):
        while True:
            await registers.write(name, b"1")

    async with open_registers(single.cluster, a_dissemination(0)) as registers, trio.open_nursery() as nursery:
        for number in range(64):
            nursery.start_soon(keep_writing, b"%d" % number)
        await registers.write("x", b"1")
        lacking = await registers.flush(TIMEOUT_S)
        nursery.cancel_scope.cancel()
    assert lacking == []


async def test_an_operation_that_waits_when_the_block_ends_is_told(tmp_path):
    nobody_is_up = cluster.create(tmp_path / "c", b=0)
    told = []

    async def read():
        with pytest.raises(QunfsError):
            await registers.read("x")
        told.append(True)

    async with trio.open_nursery() as nursery:
        async with open_registers(nobody_is_up) as registers:
            nursery.start_soon(read)
            await trio.testing.wait_all_tasks_blocked()
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert told


# ---- disks


async def _write_with_damaged_usage(single):
    rows = DiskRows(single.cluster.registers_directory(0), "sync", has_checksums=False)
    rows.apply([(b"u%d" % single.cluster.client(None).index, b"1\xb23")])  # one bit of b"123"
    rows.close()
    async with open_registers(single.cluster) as registers:
        with trio.move_on_after(3), suppress(OperationRefused):
            await registers.write("x", b"1")


async def test_a_damaged_row_of_the_registers_does_not_restart_the_replica(single):
    await _write_with_damaged_usage(single)
    assert "starts again" not in processes.server_log(single.cluster, 0).read_text()


@pytest.mark.pure
def test_a_replica_that_crashes_does_not_let_a_removed_client_in_again(tmp_path, monkeypatch):
    made = cluster.create(tmp_path / "c", b=0)
    clients = []

    def run(running):
        clients.append(len(running.cluster.clients))
        if len(clients) == 1:
            remove_client(made.directory, "client-2")
            running._reload()
            raise service.HandlerFailed(Peer("client", 1))
        running.close()

    monkeypatch.setattr(service.Service, "listen", lambda _: None)
    monkeypatch.setattr(service.Service, "run", run)
    monkeypatch.setattr(restarts.garbage_collection, "collect_rarely", lambda: None)
    assert restarts.run(made, 0) == 0
    assert clients == [4, 3]


async def test_a_first_write_that_finds_no_space_leaves_the_disk_to_the_file_system(tmp_path):
    with disk(tmp_path / "small", "size=22m") as small, temporary_replicas(0, "sync", small) as system:
        free = shutil.disk_usage(small).free
        async with open_registers(system.cluster) as registers:
            try:
                await registers.write("x", b"1")
            except OperationRefused:
                assert shutil.disk_usage(small).free > free // 2
                assert await registers.read("x") is None
