"""Registers on real replica processes."""

import subprocess
import sys
import time
from itertools import count
from pathlib import Path
from random import Random

import pytest
import trio

from qunfs import cluster
from qunfs.bench.jobs.counter_calls import increment_of
from qunfs.client.driver.client import open_client
from qunfs.client.driver.registers import open_registers
from qunfs.host import processes
from qunfs.objects import REGISTRY
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.registers.client import Unsettled
from qunfs.registers.limits import VALUE_BYTES_MAX
from qunfs.registers.variants import a_masking, all_variants, u_masking
from tests.registers.oracles import UNSETTLED, Operation, judge
from tests.support.clusters import temporary_replicas
from tests.support.killing import kill_replica

pytestmark = pytest.mark.long


ROOT = Path(__file__).parents[2]
TIMEOUT_S = 120.0


@pytest.fixture
def system():
    with temporary_replicas(1, "sync") as made:
        yield made


@pytest.fixture
def single():
    with temporary_replicas(0, "sync") as made:
        yield made


def restart(system, servers, module=processes.SERVE):
    for server in servers:
        kill_replica(system.cluster, server)
    processes.start_and_wait(system.cluster, servers, system.arguments, module=module)


async def _work(system, variant, client, liars, operations, goes_on):
    chance = Random(client)
    async with open_registers(system.cluster, variant, f"client-{client}") as registers:
        for number in count():
            if not goes_on():
                return
            name = chance.choice((b"x", b"y", b"z"))
            is_write = chance.random() < 0.3
            operation = Operation(client, name, is_write, b"%d %d" % (client, number), time.monotonic())
            operations.append(operation)
            try:
                if is_write:
                    await registers.write(name, operation.value)
                else:
                    operation.value = await registers.read(name)
            except Unsettled:
                operation.value = UNSETTLED
            operation.returned = time.monotonic()
            while set(await registers.flush(0.01)) - set(liars):
                pass
            operation.complete = time.monotonic()
            await trio.sleep(0.01)


@pytest.mark.parametrize("f", [1, 2])
async def test_all_variants_with_f_liars_and_a_server_that_is_killed(f, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    seen = {variant: [] for variant in all_variants(f, f // 2, TIMEOUT_S).values()}
    liars = range(f)
    is_over = False

    async def more_operations():
        before = {variant: len(operations) for variant, operations in seen.items()}
        while any(len(operations) < before[variant] + 60 for variant, operations in seen.items()):  # noqa: ASYNC110
            await trio.sleep(0.05)

    with temporary_replicas(f, "sync") as system, trio.fail_after(TIMEOUT_S):
        restart(system, liars, "tests.registers.lying_server")
        async with trio.open_nursery() as nursery:
            for variant, operations in seen.items():
                for client in (1, 2, 3):
                    nursery.start_soon(_work, system, variant, client, liars, operations, lambda: not is_over)
            await more_operations()
            await trio.to_thread.run_sync(restart, system, [f])
            await more_operations()
            is_over = True
    for variant, operations in seen.items():
        assert judge(operations, variant.self_verifying) >= 20, variant


async def test_what_was_acknowledged_survives_when_all_are_killed(system):
    """More than the log holds, so that some of it is in the database."""
    values = {f"é{number}": bytes([number]) * VALUE_BYTES_MAX for number in range(100)} | {"empty": b""}
    async with open_registers(system.cluster) as registers:
        assert await registers.read("empty") is None
        assert not any(system.cluster.registers_directory(server).exists() for server in range(6))
        for name, value in values.items():
            await registers.write(name, value)
    restart(system, range(6))
    async with open_registers(system.cluster, client="client-2") as registers:
        assert {name: await registers.read(name) for name in values} == values


async def test_a_server_that_was_down_gets_what_it_has_missed(system):
    kill_replica(system.cluster, 2)
    async with open_registers(system.cluster, a_masking(1)) as registers:
        await registers.write("x", b"1")
        assert 2 in await registers.flush(0.1)
        processes.start(system.cluster, 2, system.arguments)
        assert await registers.flush(TIMEOUT_S) == []


async def test_mistakes_are_told(single):
    with pytest.raises(LocalError, match="needs 5 servers and the cluster has 1"):
        async with open_registers(single.cluster, u_masking(1)):
            pass
    with pytest.raises(LocalError, match="at most 65,536 bytes"):
        async with open_registers(single.cluster) as registers:
            await registers.write("x", bytes(VALUE_BYTES_MAX + 1))
    with pytest.raises(LocalError, match="closed"):
        await registers.read("x")


async def test_damaged_registers_do_not_stop_the_file_system(single):
    directory = single.cluster.registers_directory(0)
    directory.mkdir()
    (directory / "data.mdb").write_bytes(b"damaged" * 4096)
    async with open_registers(single.cluster) as registers:
        with pytest.raises(OperationRefused, match="the server's log says why"):
            await registers.read("x")
    async with open_client(single.cluster, None, REGISTRY) as core:
        assert await core.update(increment_of(FIRST_COUNTER))


def test_what_was_signed_with_a_key_that_is_gone_is_not_believed_and_can_be_overwritten(single):
    async def write_and_read(*values):
        async with open_registers(cluster.load(single.cluster.directory)) as registers:
            for value in values:
                await registers.write("x", value)
            return await registers.read("x")

    trio.run(write_and_read, b"1", b"2")
    rotate = [sys.executable, "-m", "qunfs.cli.main", "client", "rotate", single.cluster.directory, "client-1"]
    subprocess.run(rotate, check=True)
    with pytest.raises(Unsettled, match="write the register anew"):
        trio.run(write_and_read)
    assert trio.run(write_and_read, b"3") == b"3"
