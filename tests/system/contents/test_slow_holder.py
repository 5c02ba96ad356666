"""A real write-back mount whose block server pauses for longer than the timeouts of locks, commands and unmounting."""

import fcntl
import os
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from qunfs.host import mounts, processes
from tests.support.programs import QUNFS, eventually, stopped
from tests.support.replicated_cluster import TIMEOUT_S, opened, run, running
from tests.support.write_back_cluster import fsync

pytestmark = pytest.mark.long


@pytest.fixture
def machines():
    with running(0) as made:
        yield made


def counted(machines, name):
    return sum(record.statistics.get(name, 0) for record in mounts.records(machines.cluster))


@pytest.fixture
def folders(machines):
    """One directory on the write-back mount, to which it is delegated, and on another mount."""
    top = machines.mount(0, "writeback")
    other = machines.mount(1)
    numbers = count()
    (other / "lock").touch()
    (top / "warm-up").mkdir()
    eventually(lambda: (top / f"warm-up/{next(numbers)}").mkdir() or counted(machines, "leases"))
    (top / "job").mkdir()
    (top / "job/first").write_text("first")
    fsync(top)
    return top / "job", other / "job"


def queue_file(pool, folder):
    """Write a file in a thread, so that the test fails and does not hang if the commit is not queued."""
    pool.submit((folder / "new").write_text, "new").result(TIMEOUT_S)


def test_it_keeps_its_lock_and_fsck_waits_for_it(machines, folders):
    with opened(folders[0].parent / "lock") as mine, opened(folders[1].parent / "lock") as theirs:
        fcntl.flock(mine, fcntl.LOCK_EX)
        fcntl.flock(mine, fcntl.LOCK_UN)
        with ThreadPoolExecutor() as pool:
            with machines.without_block_servers():
                queue_file(pool, folders[0])
                fcntl.flock(mine, fcntl.LOCK_EX)
                locking = pool.submit(fcntl.flock, theirs, fcntl.LOCK_EX)
                checking = pool.submit(run, *QUNFS, "fsck", machines.cluster.directory)
                time.sleep(38)
                was_taken = locking.done()
            fcntl.flock(mine, fcntl.LOCK_UN)
    assert not was_taken
    assert b"no faults" in checking.result()
    assert (folders[1] / "new").read_text() == "new"


def test_it_sends_its_queue_after_it_is_unmounted(machines, folders):
    with ThreadPoolExecutor() as pool, machines.without_block_servers():
        queue_file(pool, folders[0])
        mounts.detach(folders[0].parent)
        time.sleep(12)
    assert (folders[1] / "new").read_text() == "new"


@pytest.mark.full
def test_both_mounts_report_it_when_a_stopped_holder_is_overtaken(machines, folders):
    with stopped(*mounts.daemons_of(folders[0].parent)):
        assert os.listdir(folders[1]) == ["first"]
    eventually(lambda: counted(machines, "holders overtaken") == counted(machines, "leases overtaken") == 1)
    logs = "".join(log.read_text() for log in processes.log_directory(machines.cluster).iterdir())
    assert f"a mount of client {machines.name(0)} does not respond" in logs
    assert "has stopped waiting for this mount" in logs
