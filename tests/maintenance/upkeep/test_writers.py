"""gc with a short grace period, beside mounts that write."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import trio

from qunfs import cluster
from qunfs.host import mounts, processes
from qunfs.maintenance.upkeep.writers import StillWriting, await_commits
from tests.support.clusters import ASYNC, mounted, up
from tests.support.programs import eventually, stopped
from tests.support.upkeep_cluster import AT_ONCE, UpkeepCluster, User


def publish(monkeypatch, *is_writing) -> None:
    """Make up a mount for each function, which says from the time whether its record shows uncommitted writes."""

    def records(_cluster):
        return [
            mounts.MountRecord(pid, "/m", "c", "", "", 0, statistics={mounts.UNCOMMITTED: shows(trio.current_time())})
            for pid, shows in enumerate(is_writing)
        ]

    monkeypatch.setattr(mounts, "records", records)


async def test_each_mount_must_have_committed_once_after_the_start(autojump_clock, monkeypatch) -> None:
    publish(monkeypatch, lambda now: 1 < now < 5 or now > 6, lambda now: now < 9)
    await await_commits(None, 30)
    assert 9 <= trio.current_time() < 10


async def test_a_record_that_does_not_show_a_write_yet_is_not_believed(autojump_clock, monkeypatch) -> None:
    publish(monkeypatch, lambda now: now > 1)
    with pytest.raises(StillWriting):
        await await_commits(None, 30)


@pytest.mark.full
def test_gc_fails_while_a_mount_cannot_commit(tmp_path) -> None:
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    house = UpkeepCluster(made)
    data = os.urandom(600_000)
    with up(made.directory, *ASYNC), mounted(made.directory, tmp_path / "m") as top:
        (mount,) = mounts.records(made)
        with (top / "file").open("wb", buffering=0) as file, ThreadPoolExecutor() as pool, ExitStack() as later:
            with stopped(processes.replica_pid(made, 0)):
                pool.submit(file.write, data)
                eventually(lambda: mounts.records(made)[0].statistics.get(mounts.UNCOMMITTED))
                later.enter_context(stopped(mount.pid))
            assert str(top) in house.text("contents gc", *AT_ONCE, "--wait", 3, code=1)
        house.collect_at_once()
        assert house.do(User.read, b"file") == data
