"""Locks between real mounts."""

import contextlib
import ctypes
import errno
import fcntl
import json
import mmap
import os
import signal
import sqlite3
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from qunfs.cluster.config_updates import add_client
from qunfs.host import mounts, processes
from tests.client.locks import holder
from tests.support.clusters import mounted
from tests.support.killing import kill_replica
from tests.support.programs import QUNFS, skip_without_fuse, stopped
from tests.support.replicated_cluster import TIMEOUT_S, opened, run, running
from tests.support.syscalls import refused

pytestmark = pytest.mark.long


TRY = fcntl.LOCK_EX | fcntl.LOCK_NB
_FLOCK = struct.Struct("hhqqi4x")


@pytest.fixture(scope="module")
def machines():
    with running(1) as made:
        yield made


@pytest.fixture(scope="module")
def both(machines):
    return machines.mount(0), machines.mount(1)


@pytest.fixture
def paths(both, request):
    """One file on two mounts."""
    (both[0] / request.node.name).write_bytes(b"0")
    return [mount / request.node.name for mount in both]


def start(*arguments):
    command = [sys.executable, "-S", holder.__file__, *map(str, arguments)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)


def together(what, paths, *arguments):
    for program in [start(what, path, *arguments) for path in paths]:
        with program:
            assert program.wait(TIMEOUT_S) == 0


def ofd(fd, command, kind, start=0, length=0):
    """Type, start and length of the answer."""
    kind, _, start, length, _ = _FLOCK.unpack(fcntl.fcntl(fd, command, _FLOCK.pack(kind, 0, start, length, 0)))
    return kind, start, length


@pytest.mark.full
def test_flock_until_the_last_close(paths):
    with opened(paths[1]) as other:
        with opened(paths[0]) as fd:
            fcntl.flock(fd, TRY)
            os.close(os.dup(fd))
            with refused(errno.EAGAIN):
                fcntl.flock(other, fcntl.LOCK_SH | fcntl.LOCK_NB)
            fcntl.lockf(other, TRY)
        fcntl.flock(other, TRY)


def test_ranges_of_open_files(paths):
    with opened(paths[1]) as other:
        with opened(paths[0]) as fd:
            ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 10, 20)
            ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, 15, 5)
            os.close(os.open(paths[0], os.O_RDONLY))
            assert ofd(other, fcntl.F_OFD_GETLK, fcntl.F_RDLCK, 16) == (fcntl.F_WRLCK, 20, 10)
            ofd(other, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 15, 5)
            with refused(errno.EAGAIN):
                ofd(other, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, 14, 1)
        ofd(other, fcntl.F_OFD_SETLK, fcntl.F_WRLCK)


@pytest.mark.sigalrm
@pytest.mark.parametrize("side", [0, 1])
def test_a_wait_ends_by_a_signal_or_with_the_holder(paths, side):
    def ring(*_):
        raise TimeoutError

    with start("wait", paths[0]) as program, opened(paths[side]) as fd:
        assert program.stdout.readline() == b"locked\n"
        before = signal.signal(signal.SIGALRM, ring)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.3)
            with pytest.raises(TimeoutError):
                fcntl.lockf(fd, fcntl.LOCK_EX)
        finally:
            signal.signal(signal.SIGALRM, before)
        program.kill()
        fcntl.lockf(fd, fcntl.LOCK_EX)


@pytest.mark.full
@pytest.mark.parametrize("how", ["flock", "lockf"])
def test_a_counter(paths, how):
    together("count", [*paths, paths[0]], 10, how)
    assert paths[1].read_bytes() == b"30"


def test_two_dozen_mounts_lose_no_count_beside_a_liar():
    """They share one client's keys, so some must also wait for a slot."""
    skip_without_fuse()
    with running(1) as made, contextlib.ExitStack() as stack:
        directory = made.cluster.directory
        paths = [made.system.directory / f"crowd{at}" / "n" for at in range(24)]
        kill_replica(made.cluster, 1)
        processes.start_and_wait(
            made.cluster, [1], ["--kind", "wrong-answers"], module="qunfs.bench.adversary.malevolent"
        )
        for path in paths:
            path.parent.mkdir()
            options = ("--client", made.name(0), "--contents", f"{path.parent}.contents")
            stack.enter_context(mounted(directory, path.parent, *options))
        paths[0].write_bytes(b"0")
        together("count", paths, 5, "flock")
        with opened(paths[0]) as fd:
            fcntl.flock(fd, fcntl.LOCK_SH)
            assert os.pread(fd, 20, 0) == b"120"


def test_mapped_pages_and_the_size_go_with_the_lock(paths):
    with opened(paths[0]) as fd, opened(paths[1]) as other:
        assert os.pread(other, 10, 0) == b"0"
        fcntl.flock(fd, fcntl.LOCK_EX)
        os.pwrite(fd, b"longer", 0)
        with mmap.mmap(fd, 6) as pages:
            pages[:1] = b"L"
            fcntl.flock(fd, fcntl.LOCK_UN)
            fcntl.flock(other, fcntl.LOCK_EX)
            assert os.pread(other, 10, 0) == b"Longer"


@pytest.mark.full
def test_sqlite_keeps_every_row(paths):
    paths[0].write_bytes(b"")
    with contextlib.closing(sqlite3.connect(paths[0])) as database:
        database.execute("create table t (x)")
    together("insert", paths, 8)
    with contextlib.closing(sqlite3.connect(paths[1])) as database:
        assert database.execute("select count(*) from t").fetchall() == [(16,)]
        assert database.execute("pragma integrity_check").fetchall() == [("ok",)]


def test_wal_mode_serves_one_mount_at_a_time(paths):
    paths[0].write_bytes(b"")
    with contextlib.closing(sqlite3.connect(paths[0], isolation_level=None)) as database:
        database.executescript("pragma journal_mode=wal; create table t (x); insert into t values (1)")
        together("insert", paths[:1], 2)
        other = contextlib.closing(sqlite3.connect(paths[1], timeout=0))
        with other as second, pytest.raises(sqlite3.OperationalError, match=r"locking protocol|database is locked"):
            second.execute("insert into t values (2)")
    with contextlib.closing(sqlite3.connect(paths[1])) as database:
        assert database.execute("select count(*) from t").fetchall() == [(3,)]


def test_local_locks_and_unmounting(machines, paths):
    with opened(paths[0]) as fd:
        with machines.mounted(2) as third, opened(third / paths[0].name) as other:
            fcntl.flock(other, TRY)
        fcntl.flock(fd, TRY)
        with machines.mounted(2, "locallocks") as third, opened(third / paths[0].name) as other:
            fcntl.flock(other, TRY)


def test_a_holder_that_writes_back_hands_over_its_names_too(machines, both):
    with machines.mounted(2, "writeback") as third:
        (third / "queued").mkdir()
        for number in range(40):  # enough for a lease
            (third / "queued" / str(number)).touch()
        with opened(third / "queued/39") as fd:
            fcntl.flock(fd, TRY)
            with opened(both[0] / "queued/39") as other:
                (third / "queued/last").touch()
                fcntl.flock(fd, fcntl.LOCK_UN)
                fcntl.flock(other, TRY)
                assert (both[0] / "queued/last").exists()


def test_a_lock_follows_a_rename_and_outlasts_the_last_name(paths):
    with opened(paths[0]) as fd, opened(paths[1]) as other:
        fcntl.flock(fd, TRY)
        moved = paths[1].rename(f"{paths[1]}.moved")
        with refused(errno.EAGAIN):
            fcntl.flock(other, TRY)
        moved.unlink()
        fcntl.lockf(fd, TRY)
        with refused(errno.EAGAIN):
            fcntl.flock(other, TRY)
        fcntl.flock(fd, fcntl.LOCK_UN)
        fcntl.flock(other, TRY)
        assert os.fstat(other).st_nlink == 0


def test_a_lock_file_that_each_holder_removes(paths):
    together("count_by_name", [*paths, paths[0]], 6)
    assert paths[1].read_bytes() == b"18"


def test_names_go_with_the_lock(machines, paths):
    old = paths[0].with_name("old")
    old.touch()
    with machines.mounted(2, "entry_timeout=600,attr_timeout=600") as third, opened(third / paths[0].name) as other:
        assert (third / "old").exists()
        with opened(paths[0]) as fd:
            fcntl.flock(fd, TRY)
            old.rename(old.with_name("new"))
        fcntl.flock(other, fcntl.LOCK_EX)
        assert not (third / "old").exists()


def test_mapped_pages_of_other_files_go_with_the_lock(paths):
    data = [path.with_name("mapped") for path in paths]
    data[0].write_bytes(b"old")
    with contextlib.ExitStack() as stack:
        fd, other, *mapped = [stack.enter_context(opened(path)) for path in (*paths, *data)]
        ours, theirs = [stack.enter_context(mmap.mmap(one, 3)) for one in mapped]
        assert theirs[:] == b"old"
        fcntl.flock(fd, fcntl.LOCK_EX)
        ours[:] = b"new"
        fcntl.flock(fd, fcntl.LOCK_UN)
        fcntl.flock(other, fcntl.LOCK_EX)
        assert theirs[:] == b"new"


def test_mapped_pages_of_other_files_do_not_outlast_a_lost_claim(paths):
    (daemon,) = mounts.daemons_of(paths[0].parent)
    data = [path.with_name("mapped and lost") for path in paths]
    data[0].write_bytes(b"old")
    with opened(paths[0]) as fd, opened(paths[1]) as other, opened(data[0]) as mapped, mmap.mmap(mapped, 3) as ours:
        fcntl.flock(fd, TRY)
        ours[:] = b"own"
        fcntl.flock(fd, fcntl.LOCK_UN)
        with stopped(daemon):
            fcntl.flock(other, TRY)
            with opened(data[1]) as theirs:
                os.write(theirs, b"new")
        with refused(errno.EIO):
            ours.flush()
        with contextlib.suppress(OSError):  # it may tell of the loss once more
            os.fsync(mapped)
    assert [path.read_bytes() for path in data] == [b"new", b"new"]


def test_open_files_that_wait_for_each_other_get_no_edeadlk(paths):
    with opened(paths[0]) as fd, opened(paths[0]) as other, ThreadPoolExecutor() as pool:
        ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 0, 1)
        ofd(other, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 1, 1)
        waits = [pool.submit(ofd, one, fcntl.F_OFD_SETLKW, fcntl.F_WRLCK, at, 1) for one, at in ((fd, 1), (other, 0))]
        done, _ = wait(waits, 1)
        ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, 0, 1)
        ofd(other, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, 1, 1)
        assert not done
        assert [one.exception() for one in waits] == [None, None]


def test_record_locks_within_a_mount_that_is_alone(paths):
    with opened(paths[0]) as fd, opened(paths[0]) as other:
        for _ in range(2):
            ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, 0, 10)
            ofd(other, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, 5, 10)
            with refused(errno.EAGAIN):
                ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 0, 6)
            ofd(other, fcntl.F_OFD_SETLK, fcntl.F_UNLCK)
        ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 0, 6)
        with opened(paths[1]) as far:
            assert ofd(far, fcntl.F_OFD_GETLK, fcntl.F_RDLCK) == (fcntl.F_WRLCK, 0, 6)


def test_many_ranges_block_no_free_bytes(machines, paths):
    with opened(paths[0]) as fd, opened(paths[1]) as other:
        for at in range(0, 400, 2):
            ofd(fd, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, at, 1)
        (row,) = json.loads(run(*QUNFS, "locks", machines.cluster.directory, f"/{paths[0].name}", "--json"))["locks"]
        assert (row["state"], row["start"], row["end"], row["nfs_client"]) == ("claimed", 0, 399, None)
        assert ofd(other, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, 101, 1)[0] == fcntl.F_UNLCK
        assert ofd(other, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, 200, 1) == (fcntl.F_WRLCK, 200, 1)
        ofd(other, fcntl.F_OFD_SETLKW, fcntl.F_WRLCK, 301, 1)
        with refused(errno.EAGAIN):
            ofd(other, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 302, 1)


def is_cached(fd):
    """Return whether the kernel has a file's first page, without reading it."""
    with mmap.mmap(fd, 1, access=mmap.ACCESS_COPY) as pages:
        resident = ctypes.c_ubyte()
        address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(pages)))
        assert ctypes.CDLL(None).mincore(address, ctypes.c_size_t(1), ctypes.byref(resident)) == 0
        return bool(resident.value & 1)


@pytest.mark.full
def test_open_files_that_have_not_changed_keep_their_pages(paths):
    names = ("kept", "chmodded", "written")
    for name in names:
        paths[0].with_name(name).write_bytes(b"old")
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(opened(paths[1].with_name(name), os.O_RDONLY)) for name in names]
        assert [os.pread(one, 3, 0) for one in readers] == [b"old"] * 3
        fd, other = [stack.enter_context(opened(path)) for path in paths]
        paths[0].with_name("chmodded").chmod(0o640)
        paths[0].with_name("written").write_bytes(b"new")
        for one in (other, fd, other):
            fcntl.flock(one, fcntl.LOCK_EX)
            fcntl.flock(one, fcntl.LOCK_UN)
        assert [is_cached(one) for one in readers] == [True, True, False]


@pytest.mark.parametrize("pause_s", [0, 2], ids=["at once", "after a poll"])
def test_a_mapping_of_a_file_that_was_never_read_reaches_its_new_end(paths, pause_s):
    """The kernel asks for nothing before it sends SIGBUS, so a lock must ask about files without pages too."""
    data = [path.with_name(f"grown-{pause_s}") for path in paths]
    data[0].touch()
    with start("peek", paths[1], data[1], 9000) as program:
        assert program.stdout.readline() == b"mapped\n"
        with opened(paths[0]) as fd:
            fcntl.flock(fd, fcntl.LOCK_EX)
            data[0].write_bytes(bytes(9000) + b"!")
            time.sleep(pause_s)
        assert program.communicate(b"\n", TIMEOUT_S)[0] == b"!"


def test_the_kernel_keeps_locks_of_directories_to_itself(both):
    with opened(both[0], os.O_RDONLY) as fd, opened(both[1], os.O_RDONLY) as other:
        fcntl.flock(fd, TRY)
        fcntl.flock(other, TRY)
        with opened(both[0], os.O_RDONLY) as again, refused(errno.EAGAIN):
            fcntl.flock(again, TRY)


def test_a_read_only_client_gets_no_lock(machines, paths, tmp_path):
    add_client(machines.cluster.directory, "reader", rights="ro")
    run(*QUNFS, "reload", machines.cluster.directory)
    run(*QUNFS, "mount", machines.cluster.directory, tmp_path, "--client", "reader")
    try:
        with opened(tmp_path / paths[0].name, os.O_RDONLY) as fd, refused(errno.ENOLCK):
            fcntl.flock(fd, fcntl.LOCK_SH)
    finally:
        mounts.unmount(tmp_path, seconds_max=TIMEOUT_S)


def test_claims_are_neither_faults_nor_abandoned_records(machines, paths, tmp_path):
    with opened(paths[0]) as fd, opened(paths[1]) as other:
        fcntl.flock(fd, fcntl.LOCK_SH)
        fcntl.flock(other, fcntl.LOCK_SH)
        said = run(*QUNFS, "fsck", machines.cluster.directory) + run(*QUNFS, "status", machines.cluster.directory)
        assert b"litter" not in said
        run(*QUNFS, "dump", machines.cluster.directory, tmp_path / "dump")


def test_a_stopped_holder_is_fenced(paths):
    (daemon,) = mounts.daemons_of(paths[0].parent)
    fd = os.open(paths[0], os.O_RDWR)
    fcntl.flock(fd, TRY)
    os.pwrite(fd, b"stale", 0)
    with stopped(daemon), opened(paths[1]) as other:
        fcntl.flock(other, TRY)
        os.pwrite(other, b"new", 0)
    with refused(errno.EIO):
        os.pwrite(fd, b"later", 0)
    with refused(errno.EIO):
        paths[0].unlink()
    with refused(errno.EIO):
        fcntl.flock(fd, fcntl.LOCK_UN)
    with refused(errno.EIO):
        os.close(fd)
    assert [path.read_bytes() for path in paths] == [b"new", b"new"]


def test_a_killed_mount_loses_its_locks(machines, paths):
    third = machines.mount(3)
    with start("wait", third / paths[0].name) as program, opened(paths[0]) as fd:
        assert program.stdout.readline() == b"locked\n"
        machines.end(third)
        fcntl.lockf(fd, fcntl.LOCK_EX)
    mounts.detach(third, lazy=True)
