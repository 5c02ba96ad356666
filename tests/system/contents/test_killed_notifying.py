"""A mount that is killed while the kernel is to drop a page for which it awaits the mount's answer."""

import contextlib
import ctypes
import errno
import fcntl
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from qunfs.host import mounts, processes
from tests.support.programs import eventually, needs, stopped
from tests.support.replicated_cluster import TIMEOUT_S, opened, running

pytestmark = pytest.mark.full


MNT_FORCE = 1


@pytest.fixture(scope="module")
def machines():
    with running(0) as machines:
        yield machines


def children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def states(pid):
    found = set()
    for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):
            found.add(stat.read_text().rpartition(")")[2].split()[0])
    return found


def lock_new_file(path):
    """Which has the kernel drop its pages."""
    with opened(path, os.O_RDWR | os.O_CREAT | os.O_EXCL) as fd:
        fcntl.flock(fd, fcntl.LOCK_EX)


@contextlib.contextmanager
def notifying(machines, client):
    """A mount, its process and its notifier."""
    top = machines.mount(client)
    (pid,) = mounts.daemons_of(top)
    try:
        (notifier,) = children(pid)
        lock_new_file(top / os.urandom(8).hex())
        yield top, pid, notifier
    finally:
        ctypes.CDLL(None).umount2(bytes(top), MNT_FORCE)  # frees what hangs if the test has failed
        processes.send_signal(pid, signal.SIGCONT)
        mounts.detach(top, lazy=True)
        processes.wait_gone([pid], TIMEOUT_S)


@needs("ss")
@pytest.mark.parametrize("has_read_the_request", [False, True])
def test_it_ends_and_frees_its_programs(machines, has_read_the_request):
    name = f"file {has_read_the_request}"
    with machines.mounted(0) as other:
        (other / name).write_bytes(os.urandom(100))
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        top, pid, notifier = stack.enter_context(notifying(machines, 1))
        fd = os.open(top / name, os.O_RDONLY)
        lock_new_file(top / f"{name}.lock")  # which expires all names, so the next lock begins with the pages
        stack.enter_context(machines.without_block_servers())
        with stopped(notifier):
            eventually(lambda: states(notifier) == {"T"})
            before = unread_bytes(notifier)
            locking = pool.submit(fcntl.flock, fd, fcntl.LOCK_EX)
            eventually(lambda: unread_bytes(notifier) > before)
            if not has_read_the_request:
                os.kill(pid, signal.SIGSTOP)
                eventually(lambda: states(pid) == {"T"})
            os.posix_fadvise(fd, 0, 100, os.POSIX_FADV_WILLNEED)  # locks the page, and does not wait
            if has_read_the_request:
                os.statvfs(top)  # requests are read in order
        eventually(lambda: "D" in states(notifier))
        os.kill(notifier, signal.SIGTERM)
        os.kill(pid, signal.SIGKILL)
        eventually(lambda: states(pid) | states(notifier) <= {"Z"})
        assert locking.exception(TIMEOUT_S).errno == errno.ECONNABORTED
        with pytest.raises(OSError, match="not connected"):
            os.close(fd)


def unread_bytes(pid):
    """Return the number of bytes that wait in a process's Unix sockets."""
    rows = subprocess.check_output(["ss", "-Hxp"], text=True).splitlines()
    return sum(int(row.split()[2]) for row in rows if f"pid={pid}," in row)


def test_it_outlives_its_notifier_but_not_the_other_way_round(machines):
    with notifying(machines, 0) as (top, pid, first):
        os.kill(first, signal.SIGKILL)
        eventually(lambda: states(first) <= {"Z"})
        lock_new_file(top / "second")
        (second,) = children(pid)
        mounts.unmount(top, seconds_max=TIMEOUT_S)
        eventually(lambda: states(second) <= {"Z"})
