"""Restores beside live mounts, with paths that lead through them."""

import sqlite3
import subprocess
from contextlib import chdir, closing
from pathlib import Path

import pytest

from qunfs.host import mounts
from tests.support.clusters import mounted
from tests.support.programs import needs
from tests.support.snapshot_cluster import SnapshotCluster

pytestmark = pytest.mark.full


def git(where: Path, *words: str) -> str:
    who = ("-c", "user.name=A", "-c", "user.email=a@example.org")
    return subprocess.check_output(["git", "-C", where, *who, *words], text=True).strip()


def work(where: Path, database: sqlite3.Connection, rows: int) -> None:
    with database:
        database.executemany("insert into t values (randomblob(100))", [()] * rows)
    (where / "file").write_text(str(rows))
    git(where, "add", "file")
    git(where, "commit", "-qm", "more")


def commits_and_rows(where: Path) -> tuple[int, int]:
    git(where, "fsck", "--strict")
    git(where, "diff", "--exit-code", "HEAD")
    with closing(sqlite3.connect(where / "db")) as database:
        assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
        return int(git(where, "rev-list", "--count", "HEAD")), database.execute("select count(*) from t").fetchone()[0]


@pytest.mark.long(cases=["root"])
@needs("git")
@pytest.mark.parametrize(("options", "name"), [((), ""), (("-o", "writeback"), "app")], ids=["root", "writeback"])
def test_git_and_sqlite_accept_both_trees(small: SnapshotCluster, tmp_path: Path, options: tuple, name: str) -> None:
    with mounted(small.cluster.directory, tmp_path / "m", *options) as top:
        (app := top / name).mkdir(exist_ok=True)
        git(app, "init", "-q", "--template=")
        with closing(sqlite3.connect(app / "db")) as database:
            database.executescript("pragma journal_mode=wal; create table t(x)")
            work(app, database, 100)
            small.take()
            work(app, database, 2900)
        git(app, "gc", "-q")
        (app / "last").write_text("not synced")
        kept = top / small.json("snapshot restore", "latest", app, "--exact")["kept"][1:]
        assert kept in top.iterdir()
        assert (commits_and_rows(app), commits_and_rows(kept)) == ((1, 100), (2, 3000))
        assert (kept / "last").read_text() == "not synced"


def test_paths_lead_through_mounts_unless_they_are_ambiguous(
    small: SnapshotCluster, tmp_path: Path, monkeypatch
) -> None:
    def meant(path: object, *more: object) -> list[str]:
        (paths,) = small.json("snapshot restore", "latest", path, "--dry-run", *more)["plan"].values()
        return paths

    def refusal(path: object) -> str:
        return small.text("snapshot restore", "latest", path, "--overwrite", code=1)

    with mounted(small.cluster.directory, tmp_path / "m") as top:
        (ann := top / "home/ann").mkdir(parents=True)
        (top / "link").symlink_to("home")
        (tmp_path / "link").symlink_to(ann)
        files = [top / "notes", ann / "notes", ann / "thesis"]
        for file in files:
            file.write_text("old")
        small.take()
        for file in files:
            file.write_text("new")

        assert meant(ann / "notes") == meant(tmp_path / "link/notes") == ["/home/ann/notes"]
        assert meant(ann, "--to", top / "copy") == ["/copy/"]
        assert "M /home/ann/notes" in small.text("snapshot diff", ann)
        assert "has no /link/ann" in refusal(top / "link/ann")
        with chdir(tmp_path):
            assert meant("notes") == meant("m/notes") == ["/notes"]
            assert "ambiguous" in refusal(".")
        with chdir(top):
            assert meant("notes") == ["/notes"]
        with chdir(ann):
            assert "either /home/ann or /" in refusal(".")
            assert "either /home/ann/notes or /notes" in refusal("notes")
            assert meant("thesis") == ["/home/ann/thesis"]
            with monkeypatch.context() as patch:
                patch.setattr(mounts, "records", lambda _: [])  # as if the mount were another cluster's
                assert "ambiguous" in refusal("notes")
                assert "has no" in refusal(ann)

        with mounted(
            small.cluster.directory, tmp_path / "part", "-o", "subdir=/home/ann", "--client", "client-2"
        ) as part:
            assert meant(part / "notes") == ["/home/ann/notes"]
            kept = Path(small.json("snapshot restore", "latest", part, "--exact")["kept"])
            assert [(where / "notes").read_text() for where in (part, part / kept.name, top)] == ["old", "new", "new"]

        (top / top.relative_to("/")).mkdir(parents=True)
        told = small.text("snapshot diff", top)
        assert "is taken from the file system's root" in told
        assert f"+ {top}/" in told
