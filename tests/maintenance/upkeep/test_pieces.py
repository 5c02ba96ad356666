"""Collector and scrub know every piece."""

import random
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.client.blocks import tree
from qunfs.client.blocks.draft import ContentsVersion, FileDraft
from qunfs.net.blocks.names import BLOCK_BYTES
from tests.support.clusters import temporary_replicas
from tests.support.upkeep_cluster import UpkeepCluster, User, said_here, total

pytestmark = pytest.mark.long


async def write_in_pieces(user: User) -> tuple[dict[bytes, bytes], ContentsVersion]:
    """A file with a stack over its only block, and one with stacks over its tree and over both blocks."""
    chance = random.Random(0)
    files = {}
    for name, size, pages in ((b"flat", 100_000, 3), (b"deep", 2 * BLOCK_BYTES, 37)):
        draft = FileDraft(user.encrypted_store)
        model = bytearray(chance.randbytes(size))
        draft.begin_at(await user.store(bytes(model)))
        for number in range(pages):
            at = number % 2 * size // 2 + number * 5000
            model[at : at + 4096] = page = chance.randbytes(4096)
            draft.write(at, page)
            draft.begin_at(await draft.store())
        await user.commit(name, draft.base)
        files[name] = bytes(model)
    return files, draft.base


async def earliest_pieces(user: User, root: bytes) -> list[bytes]:
    """Over the tree, and over its second block."""
    below, over_tree = await tree.unstacked(user.encrypted_store, root)
    _, over_block = await tree.unstacked(user.encrypted_store, await tree.name_at(user.encrypted_store, below, 1))
    assert min(len(over_tree.names), len(over_block.names)) > 1
    return [over_tree.names[0], over_block.names[0]]


def test_merged_pieces_go_and_the_others_stay(house: UpkeepCluster) -> None:
    files, version = house.do(write_in_pieces)
    house.do(earliest_pieces, version.root)
    assert total(house.collect_at_once(), "deleted") >= 32 * 3
    assert {name: house.do(User.read, name) for name in files} == files


def test_a_scrub_copies_pieces_and_names_the_file_that_has_lost_one(house: UpkeepCluster) -> None:
    async def lose(user: User, name: bytes) -> None:
        for server in range(user.blocks.cluster.n):
            now_ns = (await user.blocks.usage(server)).now_ns
            await user.blocks.condemn(server, [name], now_ns)
            await user.blocks.delete(server, [name], 1 << 62)

    files, version = house.do(write_in_pieces)
    for servers in ((0, 1), (2, 3), (4, 5)):
        for server in servers:
            house.do(User.empty_server, server)
        house.json("contents scrub")
    assert {name: house.do(User.read, name) for name in files} == files
    house.do(lose, house.do(earliest_pieces, version.root)[1])
    assert house.json("contents scrub", code=4)["lost"] == ["/deep"]


def test_pieces_move_with_a_dump(own_house: UpkeepCluster, tmp_path: Path) -> None:
    files, _ = own_house.do(write_in_pieces)
    own_house.text("dump", tmp_path / "dump")
    with temporary_replicas(0, "async") as system:
        where = system.cluster.directory
        said_here("contents", "enable", where, "--key", own_house.cluster.client_directory("client-1") / "contents.key")
        said_here("load", tmp_path / "dump", where)
        new = UpkeepCluster(cluster.load(where))
        new.json("contents scrub", "--quick", "--from", own_house.cluster.directory)
        assert {name: new.do(User.read, name) for name in files} == files
        assert "no faults" in new.text("fsck")
