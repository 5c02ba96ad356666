"""A restore into a directory that exists says what it mixes."""

import os
import pty
import signal
import subprocess
from dataclasses import replace

import pytest
from msgspec import structs

from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.catalog import Catalog
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from tests.maintenance.snapshots.trees import changes
from tests.support.programs import QUNFS, TIMEOUT_S
from tests.support.snapshot_cluster import SnapshotCluster, remove_all
from tests.support.upkeep_cluster import User

pytestmark = pytest.mark.full


@pytest.fixture
def diverged(small: SnapshotCluster) -> SnapshotCluster:
    small.do(User.write, b"db", b"old")
    small.do(User.write, b"db-wal", b"old")
    small.take()
    small.do(remove_all)
    small.do(User.write, b"db", b"new")
    small.do(User.write, b"newer", b"new")
    return small


@pytest.mark.parametrize(("more", "db", "code"), [((), "leave   /db", 4), (("--overwrite",), "replace /db", 0)])
def test_the_dry_run_and_the_warning_name_what_is_mixed(
    diverged: SnapshotCluster, more: tuple, db: str, code: int
) -> None:
    before = diverged.live()
    words = ("snapshot restore", "latest", "/", *more)
    planned = diverged.text(*words, "--dry-run")
    assert diverged.live() == before
    for told in (planned, diverged.text(*words, "--yes", code=code)):
        assert "warning: this mixes" in told
        assert {db, "restore /db-wal", "leave   /newer"} <= set(map(str.strip, told.splitlines()))


def test_a_script_is_refused_whatever_could_damage_the_database(diverged: SnapshotCluster) -> None:
    before = diverged.live()
    for words in ("/", "/ --json", "/ --overwrite", "/db --overwrite", "/db --exact", "/db-wal", "/db-wal --exact"):
        diverged.text("snapshot restore", "latest", *words.split(), code=1)
    assert diverged.live() == before


def test_a_script_is_not_asked_if_nothing_can_be_lost(small: SnapshotCluster) -> None:
    for name in (b"letter", b"db", b"db-wal"):
        small.do(User.write, name, b"old")
    small.take()
    small.do(User.write, b"db", b"new")
    assert "--yes" in small.text("snapshot restore", "latest", "/db", "--overwrite", code=1)
    assert small.json("snapshot restore", "latest", "/db", "--exact")["replaced"] == 1
    small.do(User.write, b"db", b"new")
    small.do(lambda user: user.service.remove(SUPERUSER, ROOT, b"letter"))
    for words in ("/letter", "/db --to /db.old"):
        assert small.json("snapshot restore", "latest", *words.split())["made"] == 1
    assert small.json("snapshot restore", "latest", "/", "--exact")["kept"]


def test_a_log_is_not_put_beside_a_newer_database_in_another_directory(small: SnapshotCluster) -> None:
    for name in (b"db", b"db-wal"):
        small.do(User.write, name, b"old")
    small.take()
    small.do(User.write, b"db", b"new")
    moved = small.do(lambda user: user.service.mkdir(SUPERUSER, ROOT, b"moved", sattr3())).obj
    small.do(lambda user: user.service.mkdir(SUPERUSER, ROOT, b"empty", sattr3()))
    small.do(lambda user: user.service.rename(SUPERUSER, ROOT, b"db", moved, b"db"))
    assert "--yes" in small.text("snapshot restore", "latest", "/db-wal", "--to", "/moved/db-wal", code=1)
    assert small.json("snapshot restore", "latest", "/db-wal", "--to", "/empty/db-wal")["made"] == 1


def test_a_snapshot_that_is_not_crash_consistent_is_reported_and_asked_about(
    small: SnapshotCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def take_torn(self, *arguments):
        taken = await take(self, *arguments)
        return replace(taken, snapshot=torn(taken.snapshot))

    def torn(snapshot):
        return snapshot._replace(head=structs.replace(snapshot.head, moment=False))

    take = SnapshotCreator.take
    select = Catalog.select
    monkeypatch.setattr(SnapshotCreator, "take", take_torn)
    monkeypatch.setattr(Catalog, "select", lambda *arguments: torn(select(*arguments)))
    small.do(User.write, b"db", b"old")
    small.take(code=4)
    small.do(remove_all)
    assert "--yes" in small.text("snapshot restore", "latest", "/", code=1)
    assert small.json("snapshot restore", "latest", "/", "--yes")["made"] == 1


def test_there_is_no_warning_if_the_result_is_of_one_time(small: SnapshotCluster) -> None:
    small.planted()
    small.take()
    small.do(remove_all)
    done = small.json("snapshot restore", "latest", "/")
    assert (done["plan"], done["mixed"]) == ({"restore": ["/d/"]}, False)


@pytest.mark.parametrize(("answer", "code"), [("", 1), ("y", 4), ("interrupt", 130), ("--yes", 4)])
def test_a_terminal_is_asked_first(diverged: SnapshotCluster, answer: str, code: int) -> None:
    ours, theirs = pty.openpty()
    words = [*QUNFS, "snapshot", "restore", diverged.cluster.directory, "latest", "/", *{answer} & {"--yes"}]
    with subprocess.Popen(words, stdin=theirs, stderr=theirs) as process, open(ours, "r+b", 0) as terminal:
        os.close(theirs)
        shown = b""
        while answer != "--yes" and b"[y/N]" not in shown:
            shown += terminal.read(4096)
        if answer == "interrupt":
            process.send_signal(signal.SIGINT)
        else:
            terminal.write(f"{answer}\n".encode())
        assert process.wait(TIMEOUT_S) == code
    assert ("/db-wal" in diverged.live()) == (code == 4)


def test_split_hard_links_show_and_are_joined_again(small: SnapshotCluster) -> None:
    file = small.do(User.create, b"a")
    small.do(lambda user: user.service.link(SUPERUSER, file, ROOT, b"b"))
    before = small.live()
    joined = small.take()
    small.do(User.write, b"a", b"bad")
    for path in ("/a", "/b"):
        assert "no longer a hard link" in small.text("snapshot restore", "latest", path, "--overwrite", "--yes")
    assert changes(small) == {"/b": ["links"]}
    apart = small.live()
    split = small.take()
    for name, wanted in ((joined, before), (split, apart)):
        assert small.json("snapshot restore", name, "/")["replaced"] == 0
        assert small.json("snapshot restore", name, "/", "--overwrite", "--yes")["replaced"] == 1
        assert small.live() == wanted


@pytest.mark.parametrize(
    ("mode", "is_used", "stays"), [(0o1777, False, True), (0o755, True, True), (0o755, False, False)]
)
def test_a_shared_target_keeps_its_owner_and_mode(
    small: SnapshotCluster, mode: int, is_used: bool, stays: bool
) -> None:
    small.planted()
    small.take()
    target = small.do(lambda user: user.service.mkdir(SUPERUSER, ROOT, b"shared", sattr3(mode=mode))).obj
    if is_used:
        small.do(lambda user: user.service.mkdir(SUPERUSER, target, b"bob", sattr3()))
    before = small.live()
    assert small.json("snapshot restore", "latest", "/d", "--to", "/shared", "--overwrite", "--yes")["mixed"] == stays
    after = small.live()
    assert after["/shared"][:6] == before["/shared" if stays else "/d"][:6]
    assert "/shared/large" in after
