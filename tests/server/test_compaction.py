"""When a replica rewrites its database."""

import math
import shutil

import pytest

from qunfs.server.compaction import PAUSE_S, CompactionScheduler
from qunfs.server.database_rewrite import FOLDER
from qunfs.server.store import open_store

pytestmark = pytest.mark.full


N = 6
SERVER = 2
TIMEOUT_S = 600.0
KEYS = [b"\xff%d" % number for number in range(40)]


class Replica:
    def __init__(self, directory):
        self.now = 0.0
        self.store = open_store(directory, {1: {}}, "async")
        self.compaction = CompactionScheduler(self.store, SERVER, N, lambda: self.now)

    def holds(self, megabytes):
        self.store.disk.apply([(key, bytes(1 << 20) if at < megabytes else None) for at, key in enumerate(KEYS)])

    def runs(self, seconds, step_s=10.0):
        """The times at which rewrites have ended."""
        ended = []
        until = self.now + seconds
        while self.now < until:
            self.now += step_s
            before = self.compaction.status()["rewrites"]
            self.compaction.request_if_worthwhile(self.now, TIMEOUT_S)
            while not self.compaction.wait_s():
                self.compaction.work()
            ended += [self.now] * (self.compaction.status()["rewrites"] - before)
        return ended


@pytest.fixture
def replica(tmp_path):
    made = Replica(tmp_path)
    yield made
    made.compaction.close()
    made.store.close()


def test_a_new_database_and_a_full_one_are_left_alone(replica):
    assert not replica.runs(3 * TIMEOUT_S)
    replica.holds(40)
    assert not replica.runs(3 * TIMEOUT_S)


def test_unused_space_is_given_back_once_and_in_the_servers_turn(replica):
    replica.holds(40)
    replica.runs(10)
    replica.holds(1)
    (ended,) = replica.runs(4 * TIMEOUT_S)
    assert ended > TIMEOUT_S
    assert int(ended / (TIMEOUT_S / N)) % N == SERVER
    assert replica.store.disk.table.allocated_bytes() < 12 << 20


def test_space_that_is_taken_ahead_of_checkpoints_is_not_given_back_again_and_again(replica):
    replica.holds(5)
    replica.compaction.ask()
    assert replica.runs(10)
    assert replica.store.disk.table.reserve(1, 40 << 20)
    assert not replica.runs(4 * TIMEOUT_S)


def test_asking_all_the_time_leaves_pauses(replica):
    ended = []
    for _ in range(20):
        replica.compaction.ask()
        ended += replica.runs(PAUSE_S / 4, PAUSE_S / 4)
    assert len(ended) == 5


def test_a_failure_is_told_until_the_next_try(replica, monkeypatch, tmp_path, caplog):
    little = shutil.disk_usage(tmp_path)._replace(free=1 << 20)
    with monkeypatch.context() as patched:
        patched.setattr(shutil, "disk_usage", lambda _: little)
        replica.compaction.ask()
        assert replica.compaction.status() == {"rewrites": 0, "rewriting": 0}
        assert not replica.runs(10)
    assert "free 16 MB or more" in replica.compaction.status()["rewrite_failure"]
    assert "keeps serving" in caplog.text
    assert replica.compaction.wait_s() == math.inf
    replica.compaction.ask()
    assert replica.runs(10)
    assert replica.compaction.status() == {"rewrites": 1}


def test_a_rewrite_makes_way_for_the_database_in_use(replica, tmp_path):
    replica.compaction.ask()
    replica.compaction.work()
    assert (tmp_path / FOLDER).exists()
    replica.compaction.make_way()
    assert not (tmp_path / FOLDER).exists()
    assert "filled up" in replica.compaction.status()["rewrite_failure"]
