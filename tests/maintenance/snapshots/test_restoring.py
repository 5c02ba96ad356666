"""These tests compare and restore."""

import itertools
import os
import time

import pytest
import trio

from qunfs import cluster
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.driver.client import QuClient
from qunfs.cluster.times import parse_times
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import chains
from qunfs.maintenance.upkeep.garbage_collection import collect
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.locks import LOCK
from qunfs.protocol.client import update_batching
from tests.maintenance.snapshots.trees import changes, ransom
from tests.support.programs import said
from tests.support.snapshot_cluster import SnapshotCluster, destroy, remove_all, running
from tests.support.upkeep_cluster import User, said_here, total

pytestmark = pytest.mark.full


async def stored(user: User) -> int:
    return (await user.blocks.usage(0)).blocks


@pytest.mark.usefixtures("patient_clients")
def test_a_tree_comes_back_with_all_that_it_had_and_no_new_block(site: SnapshotCluster) -> None:
    before = site.planted()
    site.take("--label", "good")
    site.wreck()
    site.take()
    assert "the newest one that has it is" in site.text("snapshot restore", "latest", "/d", code=1)
    blocks = site.do(stored)
    assert site.json("snapshot restore", "good", "/d")["made"] == 9
    assert (site.live(), site.do(stored), changes(site, "good")) == (before, blocks, {})
    assert site.json("snapshot restore", "good", "/")["unchanged"] == 10
    site.text("fsck")


def test_nothing_is_replaced_unless_that_is_asked_for(small: SnapshotCluster) -> None:
    before = small.planted()
    good = small.take()
    small.do(ransom)
    found = {"/d": ["xattrs"], "/d/large": ["contents"], "/d/\udcff\n/link": ["contents"], "/note": "added"}
    assert changes(small, good) == changes(small, good, "--against", small.take()) == found | {"/d/soft": "removed"}
    done = small.json("snapshot restore", good, "/", "--yes", code=4)
    assert (done["made"], done["left"], changes(small, good)) == (1, 3, found)
    small.json("snapshot restore", good, "/d", "--to", "/copy")
    assert small.live()["/copy/large"][:-1] == before["/d/large"][:-1]
    assert small.json("snapshot restore", good, "/", "--overwrite", "--yes")["replaced"] == 3
    assert {path: what for path, what in small.live().items() if path in before} == before
    assert "/note" in small.live()


def test_one_file_gets_its_parents_and_the_link_that_has_survived(small: SnapshotCluster) -> None:
    async def remove_below(user: User) -> None:
        top = (await user.attributes(b"d")).fileid
        await remove_all(user, (await user.service.lookup(SUPERUSER, top, b"\xff\n")).object)
        await user.service.rmdir(SUPERUSER, top, b"\xff\n")

    before = small.planted()
    small.take()
    small.do(remove_below)
    small.json("snapshot restore", "--before", "now", "/d/\udcff\n/link")
    after = small.live()
    assert (after["/d/large"], after["/d/\udcff\n"][:6]) == (before["/d/large"], before["/d/\udcff\n"][:6])
    assert "/d/\udcff\n/small" not in after


@pytest.mark.pure
@pytest.mark.parametrize("overwrite", [False, True])
def test_a_restore_that_is_killed_at_any_update_can_be_run_again(
    small: SnapshotCluster, monkeypatch, overwrite: bool
) -> None:
    before = small.planted()
    good = small.take()
    update = QuClient.update
    left = 0

    async def until_killed(self, call):
        nonlocal left
        # The lock is returned, or each rerun would have to wait for it to expire.
        if not call.method.startswith(LOCK) and (left := left - 1) < 0:
            raise OSError(5, "killed")
        return await update(self, call)

    words = ["snapshot", "restore", small.cluster.directory, good, "/d", *["--overwrite"] * overwrite, "--yes"]
    for step in itertools.count():
        small.do(remove_all)
        if overwrite:
            small.do(User.write, b"d", b"a file in its way")
        with monkeypatch.context() as patch:
            left = step
            patch.setattr(QuClient, "update", until_killed)
            patch.setattr(update_batching, "MEMBERS_MAX", 1)  # A chain may end after any member.
            try:
                said_here(*words)
            except AssertionError:
                assert left < 0
        is_done = left >= 0
        seen = small.live()
        assert seen == before or not any(path.startswith("/d/") for path in seen)
        said_here(*words)
        assert small.live() == before
        if is_done:
            break
    assert step > 20


def test_gc_beside_a_restore_just_before_the_date_takes_nothing(monkeypatch) -> None:
    async def collect_old_marks(user: User) -> None:
        """Run gc with a grace that the marks have served, but that has not passed since the date."""
        runs.append(await collect(user.survey, time.time_ns() - marked_ns))

    async def late(*arguments, run=chains.run_sequences):
        await trio.sleep(max(0, until - time.time()) + 0.2)
        await trio.to_thread.run_sync(site.do, collect_old_marks)
        return await run(*arguments)

    with running(0, times=parse_times("gc_grace=2m")) as site:
        site.do(User.write, b"f", b"wanted")
        until = site.json("snapshot take", "--keep", "12s")["until"]
        runs = []
        site.do(remove_all)
        assert total(site.collect_at_once(), "pinned") >= 3
        marked_ns = time.time_ns()
        monkeypatch.setattr(chains, "run_sequences", late)
        site.json("snapshot restore", "latest", "/f")
        assert [(run.servers[0].deleted, run.servers[0].pinned) for run in runs] == [(0, 0)]
        assert site.do(User.read, b"f") == b"wanted"
        assert "there is no snapshot" in site.text("snapshot restore", "latest", "/f", code=1)


def test_a_restore_stops_when_its_snapshot_is_dropped(small: SnapshotCluster, monkeypatch) -> None:
    async def dropping(self, *arguments, mkdir=MetadataService.mkdir):
        await trio.to_thread.run_sync(said, "snapshot", "drop", small.cluster.directory, "--since", "1h ago", "--yes")
        return await mkdir(self, *arguments)

    small.planted()
    small.take()
    small.do(remove_all)
    monkeypatch.setattr(MetadataService, "mkdir", dropping)
    assert "was dropped" in small.text("snapshot restore", "latest", "/d", code=1)


@pytest.mark.parametrize("words", ["take", "list", "diff", "restore latest /", "schedule 1h:2d", "drop --since 1h"])
def test_with_local_contents_the_commands_name_the_way_out(tmp_path, words: str) -> None:
    made = cluster.create(tmp_path / "c", b=0)
    verb, *more = words.split()
    assert "qunfs contents enable" in said("snapshot", verb, made.directory, *more, code=1)


def test_a_file_whose_blocks_are_lost_replaces_none(small: SnapshotCluster) -> None:
    small.do(User.write, b"f", b"lost")
    assert small.do(destroy)
    small.take(code=4)
    small.do(User.write, b"f", b"good")
    assert small.json("snapshot restore", "latest", "/", "--overwrite", "--yes", code=4)["left"] == 1
    assert small.do(User.read, b"f") == b"good"
    assert "cannot be read in full" in small.text("snapshot restore", "latest", "/f", "--to", "/g", code=4)


def test_a_file_whose_blocks_have_rotted_unnoticed_replaces_none(small: SnapshotCluster) -> None:
    small.do(User.write, b"f", b"rots" * 100)
    small.take()
    sealed = ContentsCipher(small.cluster.contents_key()).seal(b"rots" * 100)
    rotten = 0
    for segment in small.cluster.directory.glob("servers/*/blocks/*.segment"):
        if (at := segment.read_bytes().find(sealed)) >= 0:
            with segment.open("r+b") as file:
                rotten += os.pwrite(file.fileno(), bytes([sealed[0] ^ 1]), at)
    assert rotten
    small.do(User.write, b"f", b"good")
    assert small.json("snapshot restore", "latest", "/", "--overwrite", "--yes", code=4)["left"] == 1
    assert small.do(User.read, b"f") == b"good"


def test_links_hold_in_whatever_order_their_names_come_back(small: SnapshotCluster) -> None:
    before = small.planted()
    small.take()
    small.do(remove_all)
    small.json("snapshot restore", "latest", "/d/\udcff\n")
    small.json("snapshot restore", "latest", "/d", "--overwrite", "--yes")
    assert small.live() == before
    assert "nothing was missing" in small.text("snapshot restore", "latest", "/d")


def test_a_name_that_is_made_during_the_restore_stays(small: SnapshotCluster, monkeypatch) -> None:
    async def after_another(*arguments, run=chains.run_sequences):
        await trio.to_thread.run_sync(
            small.do, lambda user: user.service.symlink(SUPERUSER, ROOT, b"f", sattr3(), b"mine")
        )
        return await run(*arguments)

    small.do(User.write, b"f", b"old")
    small.take()
    small.do(remove_all)
    monkeypatch.setattr(chains, "run_sequences", after_another)
    assert small.json("snapshot restore", "latest", "/f", code=4)["left"] == 1
    assert {path: what[0] for path, what in small.live().items() if path} == {"/f": b"mine"}


@pytest.mark.parametrize("to", ["/home/bob/", "old", "/a/../b"])
def test_to_is_a_whole_path(small: SnapshotCluster, to: str) -> None:
    assert "--to" in small.text("snapshot restore", "latest", "/f", "--to", to, code=2)
