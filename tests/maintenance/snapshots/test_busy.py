"""Snapshots of a busy file system are crash-consistent beside a lying replica.  git and SQLite are the judges."""

import itertools
import random
import shutil
import sqlite3
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.host import processes
from tests.maintenance.snapshots.processes import up
from tests.support.clusters import ASYNC, mounted
from tests.support.programs import eventually

pytestmark = pytest.mark.full


ACCOUNTS = 40
BALANCE = 100
LIAR = 2
LIES = ("stale", "wrong-answers")


def git(where: Path, *words: str) -> str:
    settings = ("user.name=ann", "user.email=ann@example.org", "gc.auto=0")
    options = [word for setting in settings for word in ("-c", setting)]
    run = subprocess.run(["git", "-C", where, *options, *words], capture_output=True, text=True, check=False)
    assert run.returncode == 0, f"git {words[0]} in {where}: {run.stdout}{run.stderr}"
    return run.stdout


def commit(top: Path) -> Iterator[int]:
    git(top, "init", "-q", "--template=", "repo")
    for count in itertools.count(1):
        (top / f"repo/{count % 3}").write_text(str(count))
        git(top / "repo", "add", ".")
        git(top / "repo", "commit", "-qm", str(count))
        yield count
        if count % 5 == 0:
            git(top / "repo", "repack", "-adq")


def transfer(top: Path, journal: str) -> Iterator[int]:
    chance = random.Random(1)
    (top / "bank").mkdir()
    with closing(sqlite3.connect(top / "bank/db")) as db:
        db.executescript(f"""PRAGMA journal_mode = {journal}; PRAGMA wal_autocheckpoint = 20;
            CREATE TABLE account (balance, padding); CREATE TABLE done AS SELECT 0 AS count""")
        db.executemany("INSERT INTO account VALUES (?, zeroblob(3000))", [(BALANCE,)] * ACCOUNTS)
        for count in itertools.count(1):
            with db:
                moves = [(amount, chance.randint(1, ACCOUNTS)) for amount in (count, -count)]
                db.executemany("UPDATE account SET balance = balance + ? WHERE rowid = ?", moves)
                db.execute("UPDATE done SET count = ?", (count,))
            yield count


def check(top: Path, scratch: Path) -> list[int]:
    """Check a repository and a database in a snapshot, and return how many commits each has."""
    git(top / "repo", "fsck", "--strict")
    shutil.rmtree(scratch, ignore_errors=True)
    with closing(sqlite3.connect(shutil.copytree(top / "bank", scratch) / "db")) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert db.execute("SELECT sum(balance) FROM account").fetchall() == [(ACCOUNTS * BALANCE,)]
        return [int(git(top / "repo", "log", "-1", "--format=%s")), db.execute("SELECT count FROM done").fetchone()[0]]


@pytest.mark.long(cases=["50"])
@pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
@pytest.mark.parametrize("count", [2, 50])
def test_git_and_sqlite_survive_each_snapshot(tmp_path: Path, count: int) -> None:
    made = cluster.create(tmp_path / "c", b=1, contents="replicated")
    stop = threading.Event()
    acknowledged = [0] * 4
    taken = {}

    def work(place: int, steps: Iterator[int]) -> None:
        with closing(steps):
            while not stop.is_set():
                acknowledged[place] = next(steps)

    with up(made) as site:
        with (
            mounted(made.directory, tmp_path / "m1") as default,
            mounted(made.directory, tmp_path / "m2", "-o", "writeback", "--client", "client-2") as write_back,
            ThreadPoolExecutor(4) as pool,
        ):
            (first := default / "a").mkdir()
            (second := write_back / "b").mkdir()
            programs = commit(first), transfer(first, "delete"), commit(second), transfer(second, "wal")
            workers = [pool.submit(work, *one) for one in enumerate(programs)]
            try:
                eventually(lambda: all(acknowledged) or any(one.done() for one in workers))
                for lie in LIES:
                    processes.stop(made, [LIAR])
                    processes.start_and_wait(
                        made, [LIAR], ["--kind", lie, *ASYNC], module="qunfs.bench.adversary.malevolent"
                    )
                    for number in range(count // len(LIES)):
                        before = list(acknowledged)
                        snapshot = site.json("snapshot take", "--keep", "2d" if number % 5 else "30d")
                        assert snapshot["moment"]
                        taken[snapshot["id"]] = before
            finally:
                stop.set()
            for worker in workers:
                worker.result()
        assert len(taken) == count
        for name, before in taken.items():
            with mounted(made.directory, tmp_path / name, "-o", f"snapshot={name}") as old:
                found = check(old / "a", tmp_path / "bank") + check(old / "b", tmp_path / "bank")
            assert all(now >= then for now, then in zip(found, before, strict=True))
