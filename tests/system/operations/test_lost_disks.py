"""Servers lose their disks one after the other while a mount works: nothing of what it was told may be lost."""

import json
import os
import random
import shutil
import stat
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from qunfs.cluster import Cluster
from tests.support.clusters import ASYNC, mounted, up
from tests.support.commands import reported, run_here
from tests.support.killing import kill_replica
from tests.support.programs import done, eventually, qunfs

pytestmark = pytest.mark.full


FILES = 40
"""Made before the first disk is lost, and left alone."""
PAUSE_S = 0.02
"""Between two steps of the work that goes on.  A server takes much longer to start, so each stage meets steps."""


class Work:
    """Changes a directory at random and knows what must be in it; an operation that fails ends it with the error."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.directory = directory
        self._chance = random.Random(seed)
        self.expected: dict[str, tuple[object, ...]] = {}
        """By path what :func:`seen` shows."""
        self.steps = 0
        self.error: BaseException | None = None
        self._stop = threading.Event()

    def step(self) -> None:
        """Do one thing, and look whether that is so."""
        name = str(self._chance.randrange(FILES))
        path = self.directory / name
        other = self.directory / str(self._chance.randrange(FILES, 2 * FILES))
        if name not in self.expected:
            self._make(path)
        elif self._chance.random() < 0.3:
            path.rename(other)
            del self.expected[name]
            path = other
        elif self._chance.random() < 0.3:
            path.unlink()
            del self.expected[name]
        else:
            if not path.is_symlink():
                path.chmod(self._chance.choice([0o600, 0o640, 0o755]))
                os.utime(path, ns=(self._chance.getrandbits(50), self._chance.getrandbits(50)))
        if os.path.lexists(path):
            self.expected[path.name] = seen(path)
        self.steps += 1

    def _make(self, path: Path) -> None:
        if self._chance.random() < 0.2:
            path.symlink_to(f"to {self._chance.random()}")
        else:
            path.write_bytes(self._chance.randbytes(self._chance.randrange(2_000)))
            os.setxattr(path, "user.seed", self._chance.randbytes(8))

    def run(self) -> None:
        try:
            while not self._stop.wait(PAUSE_S):
                self.step()
        except BaseException as error:
            self.error = error

    @contextmanager
    def going_on(self) -> Iterator[None]:
        """It goes on as long as the block runs."""
        thread = threading.Thread(target=self.run, daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._stop.set()
            thread.join(120)
        assert not thread.is_alive(), "an operation never ended"
        if self.error is not None:
            raise self.error


def seen(path: Path) -> tuple[object, ...]:
    """Everything that a path shows to whoever asks, atime left out: reading changes it."""
    found = path.lstat()
    told = (found.st_ino, found.st_mode, found.st_nlink, found.st_uid, found.st_gid, found.st_size, found.st_mtime_ns)
    if stat.S_ISLNK(found.st_mode):
        return (*told, str(path.readlink()))
    return (*told, path.read_bytes(), os.getxattr(path, "user.seed"))


def all_seen(directory: Path) -> dict[str, tuple[object, ...]]:
    return {path.name: seen(path) for path in directory.iterdir()}


def lose_disk(made: Cluster, server: int) -> None:
    kill_replica(made, server)
    shutil.rmtree(made.data_directory(server))


def has_all_its_tolerance(made: Cluster) -> bool:
    code, told = reported("status", made.directory)
    assert code == 0, told
    return told["faults_left"] == made.t


def lose_all_disks(made: Cluster, mountpoint: Path) -> None:
    """As many at a time as the cluster stands, the next as soon as it says so."""
    for name in ("quiet", "busy"):
        (mountpoint / name).mkdir()
    quiet = Work(mountpoint / "quiet", 1)
    busy = Work(mountpoint / "busy", 2)
    for _ in range(2 * FILES):
        quiet.step()
    with busy.going_on():
        for first in range(0, made.n, made.t):
            eventually(lambda: has_all_its_tolerance(made))
            before, losers = busy.steps, range(first, min(made.n, first + made.t))
            for server in losers:
                lose_disk(made, server)
            told = qunfs("up", made.directory, "--durability", "async")
            assert told.returncode == 0, told.stderr
            for server in losers:
                assert f"server {server} has no data any more" in told.stderr
                done("rebuild", made.directory, "--server", str(server))
            eventually(lambda before=before: busy.steps > before or busy.error)
    assert all_seen(busy.directory) == busy.expected
    assert all_seen(quiet.directory) == quiet.expected
    checked = qunfs("fsck", made.directory)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_every_server_in_turn_loses_its_disk_and_nothing_is_lost(tmp_path: Path) -> None:
    run_here("init", c := tmp_path / "c", "-b", "1")
    with up(c, *ASYNC) as made, mounted(c, tmp_path / "m", lazily=True) as mountpoint:
        lose_all_disks(made, mountpoint)


def test_more_lost_disks_than_the_cluster_stands_are_refused(tmp_path: Path) -> None:
    run_here("init", c := tmp_path / "c", "-b", "1")
    with up(c, *ASYNC) as made, mounted(c, tmp_path / "m", lazily=True) as mountpoint:
        (mountpoint / "f").write_text("kept")
        kept = made.data_directory(0).with_name("kept")
        kill_replica(made, 0)
        made.data_directory(0).rename(kept)
        refused = qunfs("rebuild", made.directory, "--server", "1", "--from-nothing")
        assert refused.returncode == 1
        assert "server 1 cannot start empty now: replica 0: refused" in refused.stderr
        lose_disk(made, 1)
        refused = qunfs("up", made.directory)
        assert refused.returncode == 1
        assert "servers 0, 1 have no data any more" in refused.stderr
        told = json.loads(qunfs("status", c, "--json").stdout)
        assert "TOO_FEW_DISKS" in [one["code"] for one in told["problem_details"]]
        assert [row["server"] for row in told["replicas"] if "lacks_data" in row] == [0, 1]
        kept.rename(made.data_directory(0))
        done("up", made.directory, "--durability", "async")
        done("rebuild", made.directory, "--server", "1")
        done("rebuild", made.directory, "--server", "2", "--from-nothing", "--durability", "async")
        assert (made.server_directory(2) / "data/old1").is_dir()
        assert (mountpoint / "f").read_text() == "kept"
