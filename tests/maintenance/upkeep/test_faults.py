"""Garbage collection among liars, killed clients, wrong clocks and full disks."""

import contextlib
import errno
import os
import sys
from dataclasses import replace
from pathlib import Path
from time import time_ns
from types import SimpleNamespace

import pytest
import trio

from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster, load
from qunfs.cluster.file import text_of
from qunfs.maintenance.scan.object_lists import ObjectListComparison
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.server_group import TIMEOUT_S, BlockServerGroup
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import DIRECTORY_TYPE, ROOT
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.messages import ListObjectsReply
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import threshold
from tests.support.clusters import temporary_replicas
from tests.support.small_disk import run_on_a_small_disk
from tests.support.upkeep_cluster import AT_ONCE, DATA, UpkeepCluster, User, deleted, total

pytestmark = pytest.mark.long


def cut_off(core: QuClient, servers: list[int]) -> None:
    """Nothing that the client sends reaches these any more."""
    for server in servers:
        core._connections.pop(server, None)


def test_a_half_done_commit_does_not_outlive_its_blocks(house: UpkeepCluster) -> None:
    """The preferred quorum sees two of its three replicas, which is too few.  Another quorum would complete it."""
    house.do(User.write, b"file", b"old")
    obj = house.do(User.attributes, b"file").fileid
    order = list(house.cluster.quorums.rotated(obj))

    async def die_in_a_commit(user: User) -> None:
        core = user.survey.core
        new = await user.store(b"new")
        comparison = ObjectListComparison(core, house.cluster.quorums, print)
        await core.update(Call("fsck.refresh", ((obj, "attr"),), pack(None), SUPERUSER, home=obj, everyone=True))
        old = max(listed.lt for listed in (await comparison.listings(obj)).values())
        cut_off(core, order[:3])
        comparison.failures = dict.fromkeys(order[:3], "cut off")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(user.service.commit, SUPERUSER, obj, sattr3(size=3), None, new.root, time_ns())
            while sum(listed.lt > old for listed in (await comparison.listings(obj)).values()) < 3:  # noqa: ASYNC110
                await trio.sleep(0.1)
            nursery.cancel_scope.cancel()

    async def read_by_another_quorum(user: User) -> bytes:
        cut_off(user.survey.core, order[:1])
        return await user.read(b"file")

    house.do(die_in_a_commit)
    assert house.do(deleted, 0) >= 3
    assert house.do(read_by_another_quorum) in (b"old", b"new")


@pytest.mark.parametrize("lie", ["hides", "buries"])
def test_a_lying_and_an_empty_replica_hide_no_file(
    house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch, lie: str
) -> None:
    ask = QuClient.ask

    async def lying(core: QuClient, server: int, *more: object) -> object:
        reply = await ask(core, server, *more)
        if not isinstance(reply, ListObjectsReply) or server not in (1, 2):
            return reply
        reaped = tuple(one._replace(lt=one.lt._replace(time=one.lt.time + 9), present=False) for one in reply.listed)
        return reply._replace(listed=reaped if (lie, server) == ("buries", 1) else ())

    house.do(User.write, b"file", DATA + b"old")
    house.do(User.write, b"file", DATA)
    before = house.do(User.attributes, b"file")
    monkeypatch.setattr(QuClient, "ask", lying)
    assert house.do(deleted, 0) >= 2 * 3
    assert (house.do(User.read, b"file"), house.do(User.attributes, b"file")) == (DATA, before)


def test_the_commands_name_a_client_that_has_littered() -> None:
    async def abandoned_records(user: User) -> None:
        for obj in (5000, 5001):
            await user.survey.core.update(Call("counter.increment", ((obj, "junk"),), pack(None), SUPERUSER, obj))

    with temporary_replicas(0, "async", clients=1, contents="replicated") as system:
        house = UpkeepCluster(system.cluster)
        house.do(abandoned_records)
        for command in ("contents gc", "contents scrub", "fsck"):
            assert "client client-1 has abandoned records on at least 2 objects" in house.text(command)
            assert house.json(command)["litter"] == [{"client": 1, "name": "client-1", "objects": 2}]


def test_a_node_that_comes_back_finds_its_blocks(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    usage = BlockClient.usage

    async def leave_one_copy(user: User) -> None:
        node = (await user.write(b"file", DATA)).root[1:]
        await user.blocks.put_to(0, {node: (await user.blocks.get([node]))[0]})
        for server in range(1, house.cluster.n):
            await user.blocks.condemn(server, [node], time_ns())
            await user.blocks.delete(server, [node], time_ns())

    async def first_is_away(blocks: BlockClient, server: int) -> object:
        if server == 0:
            raise OSError(errno.EHOSTUNREACH, "away")
        return await usage(blocks, server)

    house.do(leave_one_copy)
    monkeypatch.setattr(BlockClient, "usage", first_is_away)
    assert "lacks a list of blocks" in house.text("contents gc", *AT_ONCE, code=1)
    assert house.do(User.read, b"file") == DATA


def test_a_date_that_is_set_back_during_gc_stops_the_sweep(house: UpkeepCluster, monkeypatch) -> None:
    usage = BlockClient.usage
    find = ReferenceScan.find_blocks

    async def two_days_behind(blocks: BlockClient, server: int) -> object:
        return (await usage(blocks, server))._replace(now_ns=time_ns() - 2 * 86400 * 10**9)

    async def find_and_set_back(survey: ReferenceScan, settle: bool) -> None:
        await find(survey, settle)
        monkeypatch.setattr(BlockClient, "usage", two_days_behind)

    house.do(User.store, DATA)
    house.do(deleted)
    monkeypatch.setattr(ReferenceScan, "find_blocks", find_and_set_back)
    assert house.do(deleted) == 0


def test_clocks_that_jump_do_not_end_the_grace(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    version = house.do(User.store, DATA)
    usage = BlockClient.usage

    async def two_days_ahead(blocks: BlockClient, server: int) -> object:
        return (await usage(blocks, server))._replace(now_ns=time_ns() + 2 * 86400 * 10**9)

    house.do(deleted)
    monkeypatch.setattr(BlockClient, "usage", two_days_ahead)
    assert "its clock" in house.text("contents gc", code=1)
    house.do(User.commit, b"late", version)
    assert house.do(User.read, b"late") == DATA


def test_nothing_goes_during_a_load() -> None:
    async def begin_a_load(user: User) -> None:
        await user.survey.core.update(Call("load.begin", ((ROOT, DIRECTORY_TYPE),), pack(bytes(16)), SUPERUSER, ROOT))

    with temporary_replicas(0, "async", clients=1, contents="replicated") as system:
        house = UpkeepCluster(system.cluster)
        house.do(begin_a_load)
        assert "wait for qunfs load" in house.text("contents gc", *AT_ONCE, code=1)


@pytest.mark.parametrize("b", [1, 3])
async def test_liars_that_answer_just_in_time_are_left_out(b: int, autojump_clock: trio.abc.Clock) -> None:
    """An honest server that is merely far away is not."""

    async def work(server: int) -> None:
        await trio.sleep(10 if server < b else 0.2 if server == b else 0.001)

    holders = BlockServerGroup(
        SimpleNamespace(cluster=SimpleNamespace(quorums=threshold(b)), unreached=list, excused_s=lambda _: 0.0)
    )
    for _ in range(50):
        await holders.each(work)
    assert sorted(holders.left_out) == list(range(b))
    assert autojump_clock.current_time() < 2 * TIMEOUT_S


def test_garbage_goes_from_a_disk_that_is_full_to_the_last_byte(tmp_path: Path) -> None:
    run_on_a_small_disk(__name__, tmp_path, 32)


def on_a_small_disk(disk: Path) -> None:
    def with_blocks_there(made: Cluster) -> Cluster:
        made.blocks_directory(0).symlink_to(disk)
        (made.directory / "cluster.toml").write_text(text_of(replace(made, reserve_bytes=0)))
        return load(made.directory)

    async def fill(user: User) -> int | None:
        await user.write(b"kept", DATA)
        try:
            while True:
                await user.write(b"large", os.urandom(4 * BLOCK_BYTES))
        except OSError as error:
            return error.errno

    with temporary_replicas(0, "sync", clients=1, amend=with_blocks_there, contents="replicated") as system:
        house = UpkeepCluster(system.cluster)
        assert house.do(fill) == errno.ENOSPC
        with contextlib.suppress(OSError):
            (disk / "others").write_bytes(bytes(32 << 20))
        assert os.statvfs(disk).f_bavail == 0
        assert total(house.collect_at_once(), "deleted_bytes") > 12 << 20
        house.do(User.write, b"new", DATA[::-1])
        assert (house.do(User.read, b"kept"), house.do(User.read, b"new")) == (DATA, DATA[::-1])


if __name__ == "__main__":
    on_a_small_disk(Path(sys.argv[1]))
