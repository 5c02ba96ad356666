"""The baseline as processes: on real sockets, disks and certificates."""

import json
from pathlib import Path

import msgpack
import pytest
import trio

from qunfs import cluster
from qunfs.bench.baselines.pbft import driver, keys, serve
from qunfs.bench.baselines.pbft.core.client import PrimaryFailed
from qunfs.bench.baselines.pbft.core.state import ServiceState
from qunfs.bench.system import processes_of, tear_down
from qunfs.host import processes
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from qunfs.server.disk_rows import DiskRows
from tests.bench.baselines.pbft.group import fetch, increment
from tests.support.killing import kill_replica

pytestmark = pytest.mark.long


SMALL = {"checkpoint_every": 8}
"""The log holds a whole test: a replica that a busy machine lets fall further behind would never catch up."""


@pytest.fixture
def group(tmp_path: Path):
    made = keys.create(tmp_path / "cluster", 1, 3)
    arguments = ["--durability", "async", "--tuning", json.dumps(SMALL)]
    try:
        processes.start_and_wait(made, range(made.n), arguments, module=serve.__name__)
        trio.run(met, made)
        yield made
    finally:
        tear_down(tmp_path)


async def met(made: cluster.Cluster) -> None:
    """Wait until all replicas have reached each other: one that comes late is left behind."""
    with trio.fail_after(300):
        async with driver.open_client(made) as core:
            for server in range(made.n):
                status = None
                while status is None or status["replicas_connected"] < made.n - 1:
                    status = await core.server_status(server)


async def caught_up(made: cluster.Cluster) -> None:
    """Wait for the slowest replica, which no client does."""
    with trio.fail_after(300):
        async with driver.open_client(made) as core:
            while True:
                told = [await core.server_status(server) for server in range(made.n)]
                reached = {one and one["agreement"][what] for one in told for what in ("executed", "committed")}
                if len(reached) == 1 and None not in reached:
                    return


def counted(made: cluster.Cluster) -> list[list[int]]:
    """What lies on the disks of a group that has stopped: by replica, the counters 1 to 3."""
    found = []
    for server in range(made.n):
        rows = DiskRows(made.data_directory(server), "async", has_checksums=False)
        state = ServiceState(REGISTRY, rows)
        values = [state._object(obj).rows.get(b"n") for obj in (1, 2, 3)]
        found.append([0 if value is None else msgpack.unpackb(value) for value in values])
        rows.close()
    return found


def test_several_clients_at_once(group: cluster.Cluster) -> None:
    answers: list[int] = []

    async def work(name: str, own: int) -> None:
        async with driver.open_client(group, name) as core:
            for turn in range(1, 31):
                answers.append(msgpack.unpackb(await core.update(increment(1))))
                assert msgpack.unpackb(await core.update(increment(own))) == turn
                ((value, _),) = await core.query(fetch(own))
                assert msgpack.unpackb(value) == turn
            await one_task_each(core)

    async def one_task_each(core: driver.PbftDriver) -> None:
        async with trio.open_nursery() as nursery:
            for obj in range(10, 20):
                nursery.start_soon(core.update, increment(obj))
                nursery.start_soon(core.query, fetch(obj))

    async def run() -> None:
        with trio.fail_after(300):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(work, "client-1", 2)
                nursery.start_soon(work, "client-2", 3)

    trio.run(run)
    assert sorted(answers) == list(range(1, 61))
    trio.run(caught_up, group)
    assert processes.stop(group, range(4)) == dict.fromkeys(range(4), False)
    assert counted(group) == [[60, 30, 30]] * 4
    assert not processes_of(group.directory)


def test_a_killed_backup_is_tolerated_and_a_killed_primary_named(group: cluster.Cluster) -> None:
    async def run() -> None:
        with trio.fail_after(300):
            async with driver.open_client(group) as core:
                assert msgpack.unpackb(await core.update(increment(1))) == 1
                kill_replica(group, 3)
                for turn in range(2, 40):  # past two checkpoints
                    assert msgpack.unpackb(await core.update(increment(1))) == turn
                    ((value, _),) = await core.query(fetch(1))
                    assert msgpack.unpackb(value) == turn
                kill_replica(group, 0)
                with pytest.raises(PrimaryFailed, match=r"server 0, has failed .*this baseline has no view change"):
                    await core.update(increment(1))

    trio.run(run)


def test_a_replica_that_has_run_is_not_started_again(group: cluster.Cluster) -> None:
    async def run() -> None:
        async with driver.open_client(group) as core:
            await core.update(increment(1))
            while True:  # three of four are enough for an answer
                status = await core.server_status(2)
                if status is not None and status["agreement"]["executed"]:
                    return

    trio.run(run)
    processes.stop(group, [2])
    with pytest.raises(LocalError, match="cannot catch up: make a new cluster"):
        processes.start_and_wait(group, [2], module=serve.__name__)
