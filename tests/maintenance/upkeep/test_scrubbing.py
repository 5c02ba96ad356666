import os
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.net.blocks.placing import preference
from tests.support.clusters import temporary_replicas
from tests.support.upkeep_cluster import UpkeepCluster, User, said_here, total

pytestmark = pytest.mark.long


DATA = os.urandom(3 * BLOCK_BYTES)


def written(house: UpkeepCluster) -> int:
    """A server that has a part of a new file."""
    return preference(house.do(User.write, b"file", DATA).root[1:], house.cluster.n)[0]


@pytest.mark.full
def test_an_emptied_server_is_filled(house: UpkeepCluster) -> None:
    server = written(house)
    house.json("contents scrub")
    house.do(User.empty_server, server)
    done = house.json("contents scrub", "--quick")
    assert done["servers"][server]["made"] == total(done, "lacking") > 0
    assert total(house.json("contents scrub", "--dry-run"), "lacking") == 0
    assert "4 blocks, 0 with too few copies" in house.text("status", "--verbose")


def test_surplus_goes_only_once_a_liar_is_replaced(house: UpkeepCluster) -> None:
    with house.liar(written(house), "wrong"):
        made = total(house.json("contents scrub", code=4), "made")
        assert made > 0 == house.json("contents scrub", code=4)["removed"]
    assert house.json("contents scrub")["removed"] >= made
    assert total(house.collect_at_once(), "named") == 3 * 4
    assert house.do(User.read, b"file") == DATA


def test_fsck_counts_copies_and_names_lost_files(house: UpkeepCluster) -> None:
    def faults(*more: str) -> list[tuple[str, str, str]]:
        found = house.json("fsck", *more, code=4)["faults"]
        return [(fault["kind"], fault["path"], fault["fate"]) for fault in found]

    async def damage(user: User) -> None:
        await user.write(b"lost", DATA)
        name = (await user.write(b"thin", b"thin")).root[1:]
        (sealed,) = await user.blocks.get([name])
        for server in range(house.cluster.n):
            await user.empty_server(server)
        await user.blocks.put_to(0, {name: sealed})

    house.do(damage)
    lost = ("file-with-lost-blocks", "/lost", "left")
    assert faults() == [lost, ("too-few-copies", "blocks", "left")]
    assert faults("--repair") == [lost, ("too-few-copies", "blocks", "repaired")]
    assert faults() == [lost]
    assert "/lost: cannot be read in full" in house.text("contents scrub", code=4)


@pytest.mark.parametrize("kind", ["wrong", "none"])
def test_a_liar_is_named_and_others_step_in(house: UpkeepCluster, kind: str) -> None:
    server = written(house)
    with house.liar(server, kind):
        house.collect_at_once()
        done = house.json("contents scrub", code=4)
        assert [held["server"] for held in done["servers"] if "lies" in held["trouble"]] == [server]
        assert total(house.json("contents scrub", code=4), "good") >= 3 * 4
    assert (done["short"], done["lost"]) == (0, [])
    assert (server, "scrub (client-1)") in [(s["server"], s["told_by"]) for s in house.json("status")["suspects"]]
    house.json("contents scrub")  # It finds nothing, but must not erase the proof.
    liars = [one["server"] for one in house.json("status")["problem_details"] if one["code"] == "SERVER_LIES"]
    assert liars == [server] * (kind == "wrong")


def test_a_dump_and_its_blocks_move_to_a_cluster_of_another_size(own_house: UpkeepCluster, tmp_path: Path) -> None:
    written(own_house)
    own_house.do(User.write, b"zeros", bytes(9))
    own_house.text("dump", tmp_path / "dump")
    assert own_house.cluster.key_fingerprint.hex() in (tmp_path / "dump").read_text()
    with temporary_replicas(0, "async") as system:
        where = system.cluster.directory
        assert "--key" in said_here("load", tmp_path / "dump", where)
        said_here("contents", "enable", where, "--key", own_house.cluster.client_directory("client-1") / "contents.key")
        new = UpkeepCluster(cluster.load(where))
        done = new.json("contents scrub", "--quick", "--from", own_house.cluster.directory)
        assert (done["mended"], done["snapshots"]) == (4 + 2, 1)  # The dump's snapshot has a head and a table.
        assert (new.do(User.read, b"file"), new.do(User.read, b"zeros")) == (DATA, bytes(9))
