"""Reads of a file that is shortened while it is in use: no zeros, and no early end under a lock."""

import errno
import fcntl
import mmap
import os
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from random import Random

import pytest

from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.host import mounts
from tests.support.clusters import temporary_replicas
from tests.support.file_io import ALL
from tests.support.programs import eventually
from tests.support.replicated_cluster import ReplicatedCluster, opened, run, running
from tests.support.syscalls import read_refused

pytestmark = pytest.mark.full

PAGE = mmap.PAGESIZE
OLD = b"o" * (40 * PAGE)
SHORT = 2 * PAGE + 100


@pytest.fixture(scope="module")
def machines():
    with running(0) as made:
        yield made


@pytest.fixture(scope="module")
def tops(machines):
    return machines.mount(0), machines.mount(1)


@pytest.fixture(scope="module")
def local_tops():
    with temporary_replicas(0, "async", contents="local") as system:
        yield tuple(ReplicatedCluster(system).mount(client) for client in range(2))


@pytest.fixture
def paths(tops):
    """One file on both mounts.  The second has written it."""
    here, there = (top / name for name in [os.urandom(8).hex()] for top in tops)
    there.write_bytes(OLD)
    return here, there


@contextmanager
def repeating(*steps):
    """Call each function over and over in a thread of its own, and raise their errors at the end."""
    stop = threading.Event()

    def repeat(step):
        while not stop.wait(0.001):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            stop.set()
    for thread in threads:
        thread.result()


@contextmanager
def locked(fd, start=0, length=0):
    def request(kind):
        fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", kind, os.SEEK_SET, start, length, 0))

    request(fcntl.F_WRLCK)
    try:
        yield
    finally:
        request(fcntl.F_UNLCK)


@pytest.mark.parametrize("emptied_by", ["another mount", "the same mount"])
@pytest.mark.parametrize("contents", ["tops", "local_tops"], ids=["replicated", "local"])
def test_the_reader_of_a_log_that_is_emptied_gets_no_zeros(request, contents, emptied_by):
    here, there = (top / name for name in [os.urandom(8).hex()] for top in request.getfixturevalue(contents))
    here.touch()
    has_read = threading.Event()

    def append():
        with suppress(OSError):  # Local contents that another mount has taken over refuse it.
            os.write(log, b"x" * 999 + b"\n")

    def read():
        with suppress(OSError), opened(here, os.O_RDONLY) as fd:
            if data := os.read(fd, ALL):
                has_read.set()
            assert not data.count(0)

    log = os.open(here, os.O_WRONLY | os.O_APPEND)
    try:
        with repeating(append, read, read):
            for _ in range(60):
                time.sleep(0.05)
                os.truncate(there if emptied_by == "another mount" else here, 0)
            with suppress(OSError):  # Take local contents back, so that there is something to read.
                os.truncate(here, 0)
            eventually(has_read.is_set)
    finally:
        with suppress(OSError):
            os.close(log)


@pytest.mark.parametrize("guard", ["the range", "another file", "another file, before the open"])
def test_a_read_under_a_lock_ends_at_the_end_of_the_file(paths, guard):
    """Writes to the first page make the kernel ignore the replies that have the smaller size."""

    def write():
        for _ in range(30):
            os.pwrite(writer, b"h" * PAGE, 0)

    guards = paths if guard == "the range" else [path.with_suffix(".lock") for path in paths]
    dice = Random(1)
    guards[1].touch()
    with (
        opened(paths[0]) as writer,
        opened(paths[0]) as reader,
        opened(paths[1]) as resizer,
        opened(guards[0]) as ours,
        opened(guards[1]) as theirs,
        repeating(write),
    ):
        for turn in range(30):
            size = len(OLD) if turn % 2 else dice.randrange(2 * PAGE + 1, 6 * PAGE)
            with locked(theirs, PAGE):
                os.pwrite(resizer, b"x" * (size - PAGE), PAGE)
                os.ftruncate(resizer, size)
            with locked(ours, PAGE), opened(paths[0] if guard.endswith("open") else os.devnull) as fresh:
                data = os.pread(fresh if guard.endswith("open") else reader, ALL, PAGE)
            assert (len(data), data.count(b"x")) == (size - PAGE, size - PAGE)


def test_an_appender_under_a_lock_knows_its_position(paths):
    with opened(paths[0], os.O_WRONLY | os.O_APPEND) as fd:
        os.truncate(paths[1], SHORT)
        with locked(fd):
            os.write(fd, b"new")
            assert os.lseek(fd, 0, os.SEEK_CUR) == SHORT + 3


def test_a_shared_mapping_keeps_its_writes(paths):
    with opened(paths[0]) as fd, mmap.mmap(fd, 0) as mapped:
        mapped[:3] = b"one"
        os.truncate(paths[1], SHORT)
        with locked(fd):
            mapped[3:6] = b"two"
            assert os.pread(fd, ALL, 0) == b"onetwo" + OLD[6:SHORT]
    assert paths[1].read_bytes() == b"onetwo" + OLD[6:SHORT]


def test_the_size_is_set_without_a_change_of_mode_or_times(paths):
    paths[1].chmod(0o6755)
    assert paths[0].read_bytes() == OLD
    os.truncate(paths[1], SHORT)
    before = paths[1].stat()
    assert paths[0].read_bytes() == OLD[:SHORT]
    for path in paths:
        with opened(path, os.O_RDONLY) as fd:
            now = os.fstat(fd)
        assert (now.st_mode, now.st_mtime_ns, now.st_ctime_ns) == (
            before.st_mode,
            before.st_mtime_ns,
            before.st_ctime_ns,
        )


@pytest.mark.parametrize("kind", ["ro", "subdir", "hidden", "attr_timeout=0"])
def test_any_mount_takes_the_size_and_is_not_busy_afterwards(machines, tops, monkeypatch, kind):
    (there := tops[1] / os.urandom(8).hex()).mkdir()
    (there / "f").write_bytes(OLD)
    monkeypatch.setenv(HIDE_CALLERS, "1" * (kind == "hidden"))
    with machines.mounted(2, {"subdir": f"subdir={there.name}", "hidden": ""}.get(kind, kind)) as top:
        here = top / "f" if kind == "subdir" else top / there.name / "f"
        with opened(here, os.O_RDONLY) as fd:
            os.truncate(there / "f", 2 * SHORT)
            assert here.read_bytes() == OLD[: 2 * SHORT]
            os.truncate(there / "f", SHORT)
            eventually(lambda: os.pread(fd, ALL, 0) == OLD[:SHORT])


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can bind a mount")
def test_a_mount_needs_some_path_to_take_the_size(machines, paths, tmp_path):
    (moved := tmp_path / "other place").mkdir()
    top = machines.mount(3)
    (daemon,) = mounts.daemons_of(top)
    run("mount", "--bind", top, moved)
    try:
        mounts.detach(top)
        with opened(moved / paths[0].name, os.O_RDONLY) as fd:
            os.truncate(paths[1], 2 * SHORT)
            assert (moved / paths[0].name).read_bytes() == OLD[: 2 * SHORT]
            mounts.detach(moved, lazy=True)
            os.truncate(paths[1], SHORT)
            with opened(f"/proc/self/fd/{fd}", os.O_RDONLY) as again, read_refused(errno.ESTALE):
                os.read(again, ALL)
    finally:
        if mounts.filesystem_at(moved):
            mounts.detach(moved, lazy=True)
        eventually(lambda: daemon not in mounts.daemons_of(top))
