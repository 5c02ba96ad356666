"""gc, snapshots and status while blocks are missing that once existed."""

import json
import time

import pytest
import trio

from qunfs import cluster
from qunfs.admin import contents
from qunfs.client.blocks import tree
from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.registers import open_registers
from qunfs.cluster.model import LOSS_NOTICE
from qunfs.maintenance.snapshots import scrubbing
from qunfs.maintenance.upkeep import garbage_collection, missing_blocks
from qunfs.maintenance.upkeep.scrubbing import ScrubResult
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import started, temporary_replicas
from tests.support.health_views import OF_NEW_CLUSTERS
from tests.support.notices import post_fields
from tests.support.upkeep_cluster import AT_ONCE, DATA, UpkeepCluster, User, said_here, total

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def small():
    with temporary_replicas(0, "async", contents="replicated") as system:
        yield UpkeepCluster(system.cluster)


@pytest.fixture
def house(small):
    small.do(User.clear)
    small.json("contents scrub", "--quick")
    return small


async def write_without_index(user):
    """Write a file, and take its index block away.  Return that block by name."""
    _, name = tree.split((await user.write(b"file", DATA)).root)
    (sealed,) = await user.blocks.get([name])
    await user.blocks.condemn(0, [name], time.time_ns())
    assert all(await user.blocks.delete(0, [name], time.time_ns()))
    return {name: bytes(sealed)}


def report_loss(house):
    (house.cluster.blocks_directory(0) / LOSS_NOTICE).touch()


def codes(house):
    return {one["code"] for one in house.json("status")["problem_details"]} - OF_NEW_CLUSTERS


def test_blocks_wait_for_a_lost_index_block(house):
    index = house.do(write_without_index)
    report_loss(house)
    for _ in range(3):  # After the first scrub, the server no longer reports the loss.
        house.text("contents gc", *AT_ONCE, code=1)
        house.json("contents scrub", "--quick", code=4)
    house.do(lambda user: user.blocks.put(index))
    house.collect_at_once()
    assert house.do(User.read, b"file") == DATA


def test_a_repaired_loss_does_not_hold_gc_up(house):
    trio.run(contents.post_missing, house.cluster, "client-1", missing_blocks.LOSS)
    house.json("contents scrub", "--quick")
    house.do(write_without_index)
    house.json("contents scrub", "--quick", code=4)
    assert total(house.collect_at_once(), "deleted") == 3


def test_a_forged_record_counts_as_a_loss(house):
    async def forge():
        async with open_registers(house.cluster) as registers:
            await registers.write(missing_blocks._REGISTER, bytes(64) + json.dumps({"cause": ""}).encode())

    house.do(write_without_index)
    trio.run(forge)
    house.text("contents gc", *AT_ONCE, code=1)


@pytest.mark.long
def test_status_warns_after_the_loading_client_is_removed(house):
    said_here("client", "add", house.cluster.directory, "loader")
    trio.run(contents.post_missing, cluster.load(house.cluster.directory), "loader")
    said_here("client", "remove", house.cluster.directory, "loader", "--yes")
    assert "CONTENTS_UNCONFIRMED" in codes(house)
    house.json("contents scrub", "--quick")
    assert not codes(house)


@pytest.mark.long
def test_only_admin_clients_write_the_record(house):
    said_here("client", "add", house.cluster.directory, "plain", "--squash", "root")
    with pytest.raises(LocalError):
        trio.run(contents.post_missing, cluster.load(house.cluster.directory), "plain")
    house.do(write_without_index)
    assert total(house.collect_at_once(), "deleted") >= 3


@pytest.mark.parametrize("found", [{"short": 1}, {"lost": [(1, "file")]}], ids=["short", "lost"])
def test_a_scrub_during_a_copy_leaves_the_record_alone(house, found):
    async def check():
        async with open_registers(house.cluster) as registers:
            before = missing_blocks.Record(missing_blocks.LOAD, 9)
            await post_fields(registers, missing_blocks._REGISTER, "client-1", before._asdict())
            for result, cause in ((found, before.cause), ({}, ""), (found, "")):  # The second scrub is the copy.
                await scrubbing._record_missing(registers, before, ScrubResult([], **result), False)
                assert (await missing_blocks.read(registers)).cause == cause

    trio.run(check)


def test_an_index_block_that_arrives_behind_the_scan_counts(house, monkeypatch):
    async def finish_copy(survey):
        await survey.holders.blocks.put(index)
        return ""

    index = house.do(write_without_index)
    monkeypatch.setattr(garbage_collection, "_cause_of_missing_blocks", finish_copy)
    assert total(house.collect_at_once(), "deleted") == 0


@pytest.mark.long
def test_a_loaded_cluster_keeps_its_blocks_and_warns_until_all_are_there(house, tmp_path, monkeypatch):
    async def read_all(user):
        names = [one.name for one in await user.blocks.listing(0)]
        return dict(zip(names, map(bytes, await user.blocks.get(names)), strict=True))

    index = house.do(write_without_index)
    early = dict(list(house.do(read_all).items())[:1])
    house.text("dump", tmp_path / "dump", code=4)
    where = cluster.create(tmp_path / "d", b=0, clients=1).directory
    said_here("contents", "enable", where, "--key", house.cluster.client_directory("client-1") / "contents.key")
    with started(cluster.load(where), [0]) as made:
        new = UpkeepCluster(made)
        fetch = ("contents scrub", "--quick", "--from", house.cluster.directory)
        said_here("load", tmp_path / "dump", where)
        new.do(lambda user: user.blocks.put(early))
        for _ in range(2):
            assert "CONTENTS_NOT_FETCHED" in codes(new)
            new.text("contents gc", *AT_ONCE, code=1)
            new.json(*fetch, code=4)
        house.do(lambda user: user.blocks.put(index))
        batches = []
        put_to = BlockClient.put_to
        monkeypatch.setattr(
            BlockClient, "put_to", lambda self, s, some: batches.append(list(some)) or put_to(self, s, some)
        )
        assert new.json(*fetch)["mended"] == 3
        assert batches[0] == list(index)
        assert (codes(new), new.do(User.read, b"file")) == (set(), DATA)
