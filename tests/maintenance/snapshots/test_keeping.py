"""Snapshots outlast clients, liars, lost disks and killed takers."""

import itertools
import os
import time

import pytest

from qunfs.cli.confirmation import NotConfirmed
from qunfs.client.blocks.client import BlockClient
from qunfs.cluster import config_updates
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.server.blocks.supervisor import block_pid
from tests.support.programs import stopped
from tests.support.snapshot_cluster import SnapshotCluster, destroy, remove_all, running
from tests.support.upkeep_cluster import User, total

pytestmark = pytest.mark.full


class Killed(BaseException):
    """This ends a command where it is, with no clean-up that talks to a server."""


def test_all_servers_lose_their_disks_in_turn(site: SnapshotCluster) -> None:
    site.text("reload")
    before = site.planted()
    taken = site.take()
    assert site.wreck() == 0
    for server in range(site.cluster.n):
        site.lose_disk(server)
        (problem,) = site.json("status", "--check", "--timeout", 60, code=1)["problems"]
        assert problem.startswith(f"block server {server}: has lost blocks")
        site.do(destroy)
        assert site.json("contents scrub", *["--quick"] * (server % 2))["snapshots"] == 1
        site.do(destroy)
    assert site.json("status", "--check", "--timeout", 60)["health"] == "healthy"
    assert site.then(taken) == before


def test_a_drop_after_a_replacement_spares_older_snapshots(site: SnapshotCluster) -> None:
    before = site.planted()
    old = site.take()
    since = next_second()
    site.lose_disk(0)
    site.json("contents scrub", "--quick")
    site.do(User.write, b"unwanted", os.urandom(100_000))
    young = site.take()
    site.do(remove_all)
    assert total(site.collect_at_once(), "deleted") == 0
    assert site.json("status")["contents"]["snapshots"]["bytes"] > 300_000
    assert site.json("snapshot drop", "--since", since, "--dry-run")["snapshots"] == [young]
    assert site.listed() == [old, young]
    with pytest.raises(NotConfirmed):
        site.json("snapshot drop", "--since", since)
    assert young in site.listed()
    site.json("snapshot drop", "--since", since, "--yes")
    site.reread()
    site.json("contents scrub", "--quick")
    assert total(site.collect_at_once(), "deleted_bytes") > 300_000
    site.lose_disk(1)
    site.do(destroy)
    assert (site.listed(), site.then(old)) == ([old], before)
    site.json("contents scrub", "--quick")


def next_second() -> str:
    time.sleep(1.01 - time.time() % 1)
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(time.time()))  # The default clock lags by a tick.


def test_dropping_the_oldest_frees_their_space_alone(site: SnapshotCluster) -> None:
    site.do(User.write, b"unwanted", os.urandom(100_000))
    site.planted()
    old = site.take("--keep", "30d")
    cut = next_second()
    site.do(User.write, b"unwanted", b"")
    before = site.live()
    young = site.take("--keep", "2d")
    with pytest.raises(NotConfirmed):
        site.text("snapshot drop", "--before", cut)
    assert "either" in site.text("snapshot drop", "--before", cut, "--since", cut, code=2)
    assert site.json("snapshot drop", "--before", cut, "--dry-run")["snapshots"] == [old]
    assert site.listed() == [old, young]
    site.json("snapshot drop", "--before", cut, "--yes")
    site.reread()
    assert total(site.collect_at_once(), "deleted_bytes") > 300_000
    site.wreck()
    assert (site.listed(), site.then(young)) == ([young], before)


def test_prolonging_changes_only_the_date_and_never_shortens_it(small: SnapshotCluster) -> None:
    small.take("--keep", "2d")
    (first,) = small.json("snapshot list")["snapshots"]
    assert "--keep-max 31d" in small.text("snapshot prolong", "--keep", "31d", code=1)
    longer = small.json("snapshot prolong", first["id"], "--keep", "30d", "--client", "client-2")
    assert longer["until"] > first["until"] + 28 * 86400
    assert small.json("snapshot prolong", "--keep", "1h") == longer == first | {"until": longer["until"]}
    assert small.json("snapshot list")["snapshots"] == [longer]


def test_the_check_names_a_quota_that_snapshots_use_up_until_they_are_dropped() -> None:
    with running(0) as site:
        site.do(User.write, b"file", os.urandom(17 << 20))
        site.take()
        site.do(remove_all)
        site.text("client quota", "client-1", "--size", "8M")
        site.collect_at_once()
        (problem,) = site.json("status", "--check", "--client", "client-2", "--timeout", 60, code=1)["problems"]
        assert problem.startswith("the quota of client-1 is used up: files that only snapshots hold")
        site.json("snapshot drop", "--before", next_second(), "--yes")
        site.collect_at_once()
        assert site.json("status", "--check", "--timeout", 60)["health"] == "healthy"


def test_a_liar_and_a_server_that_is_down_leave_no_file_unprotected() -> None:
    with running(1, t=2) as site:
        before = site.planted()
        with site.liar(0, "none"), stopped(block_pid(site.cluster, 1)):
            taken = site.take()
        site.wreck()
        site.lose_disk(2)
        with site.liar(3, "wrong"):
            assert site.then(taken) == before


def test_a_taker_that_is_killed_at_any_step_leaves_nothing_listed_that_is_not_pinned(
    site: SnapshotCluster, monkeypatch
) -> None:
    before = site.planted()
    run = BlockClient._run
    left = 0

    async def until_killed(self, jobs):
        nonlocal left
        if (left := left - 1) < 0:
            raise Killed
        return await run(self, jobs)

    async def take(user: User, step: int) -> None:
        nonlocal left
        left = step
        with monkeypatch.context() as patch:
            patch.setattr(BlockClient, "_run", until_killed)
            await SnapshotCreator(user.survey).take(3600)

    async def unpinned(user: User) -> set[bytes]:
        """Return the blocks of which fewer than two servers have a pin."""
        names = list({one.name for server in range(6) for one in await user.blocks.listing(server)} & wanted)
        answers = [await user.blocks.pinned(server, names) for server in range(6)]
        return {name for name, *pins in zip(names, *answers, strict=True) if sum(pins) < 2}

    async def all_names(user: User) -> set[bytes]:
        return {one.name for server in range(6) for one in await user.blocks.listing(server)}

    wanted = site.do(all_names)
    listed_while_killed = 0
    for step in itertools.count(0, 3):
        try:
            site.do(take, step)
        except* Killed:
            pass
        else:
            break
        for name in site.listed():
            listed_while_killed += 1
            assert (site.do(unpinned), site.then(name)) == (set(), before)
        site.cluster = config_updates.drop_snapshots(site.cluster.directory, 0)
    assert listed_while_killed


def test_a_lost_block_is_reported_and_stops_neither_the_snapshot_nor_the_scrub(small: SnapshotCluster) -> None:
    small.do(User.write, b"lost", b"gone")
    assert small.do(destroy)
    small.do(User.write, b"kept", b"here")
    taken = small.json("snapshot take", code=4)
    assert (taken["unprotected"], taken["files"]) == (["/lost"], 2)
    assert "(incomplete)" in small.text("snapshot list")
    small.do(remove_all)
    assert small.json("contents scrub")["damaged_snapshots"] == []


def test_a_snapshot_that_has_lost_blocks_is_named(small: SnapshotCluster) -> None:
    small.planted()
    taken = small.take()
    small.do(remove_all)
    (segment,) = small.cluster.blocks_directory(0).glob("*.segment")
    with segment.open("r+b") as file:
        file.seek(os.lseek(file.fileno(), 0, os.SEEK_DATA) + 100)
        file.write(b"rotten")
    assert small.json("contents scrub", code=4)["damaged_snapshots"] == [taken]
    assert "snapshots cannot be read in full" in small.text("status", "--verbose")
    assert "lost blocks" in small.text("snapshot prolong", taken, "--keep", "9d", code=4)


def test_a_snapshot_that_has_lost_its_head_is_named(small: SnapshotCluster) -> None:
    small.planted()
    older = small.take()
    taken = small.take()
    (segment,) = small.cluster.blocks_directory(0).glob("*.segment")
    with segment.open("r+b") as file:
        file.seek(file.read().rindex(bytes.fromhex(taken)) + 150)
        file.write(b"rotten")
    said = small.text("snapshot list")
    assert (older in said, f"snapshot {taken} of" in said, "is lost" in said) == (True, True, True)
    assert small.json("contents scrub", code=4)["damaged_snapshots"] == [taken]


@pytest.mark.parametrize(
    ("words", "code", "why"),
    [
        (("--keep", "31d"), 1, "--keep-max 31d"),
        (("--keep", "7"), 2, "write it as"),
        (("--label", "latest"), 2, "another label"),
    ],
)
def test_what_cannot_be_taken_is_explained(small: SnapshotCluster, words: tuple, code: int, why: str) -> None:
    assert why in small.text("snapshot take", *words, code=code)
    assert not small.listed()
