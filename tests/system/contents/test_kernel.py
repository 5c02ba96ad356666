"""Two mounts against their kernel's caches, which never time out here: only an open can bring the news."""

import contextlib
import errno
import mmap
import os
import random
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from fcntl import F_SETFL, LOCK_EX, LOCK_SH, LOCK_UN, fcntl, flock

import pytest

from qunfs.cluster.config_updates import add_client
from qunfs.host import mounts
from qunfs.net.blocks.names import BLOCK_BYTES
from tests.support.file_io import ALL, READERS, by_mapping, by_read, by_sendfile, change, write_in_place
from tests.support.programs import QUNFS, stopped
from tests.support.replicated_cluster import FULL, TIMEOUT_S, opened, run, running
from tests.support.syscalls import refused

pytestmark = pytest.mark.full


FOR_EVER = "attr_timeout=3600,entry_timeout=3600"


@pytest.fixture(scope="module")
def machines():
    with running(0) as made:
        yield made


@pytest.fixture(scope="module")
def tops(machines):
    return machines.mount(0, FOR_EVER), machines.mount(1, FOR_EVER)


@pytest.fixture
def paths(tops):
    """One new name on both mounts."""
    name = os.urandom(8).hex()
    return [top / name for top in tops]


@pytest.mark.parametrize("read", READERS)
@pytest.mark.parametrize("renamed", [False, True])
def test_an_open_sees_the_last_close_whatever_size_and_time_say(paths, read, renamed):
    here, there = paths
    for size in (5000, 5000, 300_000, 4096, 8192, 1):
        data = os.urandom(size)
        written = there.with_suffix(".new") if renamed else there
        written.write_bytes(data)
        os.utime(written, (1, 1))
        written.rename(there)
        with opened(here, os.O_RDONLY) as fd:
            assert read(fd, size) == data


def test_a_program_is_run_as_it_was_last_written(paths):
    here, there = paths
    for program, said in [("dirname", b"a\n"), ("basename", b"b\n"), ("echo", b"a/b\n")]:
        shutil.copy2(shutil.which(program), there)
        assert run(here, "a/b") == said


@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR])
def test_mounts_append_in_turn(paths, access):
    whole = b""
    for turn, size in enumerate([4096, 8192, 1_500_000, 3, 5000, 4096]):
        data = os.urandom(size)
        whole += data
        with opened(paths[turn % 2], access | os.O_APPEND | os.O_CREAT) as fd:
            os.write(fd, data)
            position = os.lseek(fd, 0, os.SEEK_CUR)
        assert [paths[turn % 2].read_bytes() == whole, position] == [True, len(whole)]


def test_an_append_finds_the_end_after_a_listing_that_was_cut_short(paths):
    """The kernel hears nothing of the entry that no longer fits into its buffer."""
    (here, there) = paths
    names = [f"{number:0255}" for number in range(90)]
    here.mkdir()
    for name in names:
        (here / name).touch()
    with opened(here, os.O_RDONLY) as folder:
        os.fsync(folder)
    for name in names:
        (there / name).write_bytes(b"1")
    with os.scandir(here) as listing:
        next(listing)
    for name in names:
        with opened(here / name, os.O_WRONLY | os.O_APPEND) as fd:
            os.write(fd, b"2")
    assert {(there / name).read_bytes() for name in names} == {b"12"}


def test_a_log_that_stays_open_follows_the_end(machines, paths):
    there = paths[0]
    piece = os.urandom(1 << 21)
    there.write_bytes(b"1" * 4096)
    with machines.mounted(2, "attr_timeout=0.05") as top, opened(top / there.name, os.O_RDWR | os.O_APPEND) as fd:
        for other in (b"2" * 8192, b""):
            there.write_bytes(other)
            time.sleep(0.1)  # the time-out
            os.write(fd, piece)
            os.fsync(fd)
            assert there.read_bytes() == os.pread(fd, ALL, 0) == other + piece


def test_a_descriptor_can_stop_appending(paths):
    here, there = paths
    with opened(here, os.O_WRONLY | os.O_APPEND | os.O_CREAT) as fd:
        os.write(fd, b"....")
        fcntl(fd, F_SETFL, 0)
        os.pwrite(fd, b"x", 1)
    assert there.read_bytes() == b".x.."


def test_one_write_can_stop_appending(paths):
    here, there = paths
    with opened(here, os.O_WRONLY | os.O_APPEND | os.O_CREAT) as fd:
        os.write(fd, b"....")
        write_in_place(fd, b"x", 1)
    assert there.read_bytes() == b".x.."


def test_a_mapping_of_an_appender_writes_in_place(paths):
    here, there = paths
    here.write_bytes(bytes(4096))
    there.write_bytes(bytes(8192))
    with opened(here, os.O_RDWR | os.O_APPEND) as fd, mmap.mmap(fd, 0) as mapped:
        mapped[4096] = 1
    assert there.read_bytes() == bytes(4096) + b"\1" + bytes(4095)


def test_a_writer_sees_what_its_commit_has_merged(paths):
    here, there = paths
    here.write_bytes(b"..")
    with opened(here) as fd:
        assert os.pread(fd, 9, 0) == b".."
        with opened(there) as other:
            os.pwrite(other, b"2", 1)
        os.pwrite(fd, b"1", 0)  # any earlier, and the periodic commit could send it with nothing to merge
        os.fsync(fd)
        assert os.pread(fd, 9, 0) == b"12"


def test_opens_succeed_while_the_size_keeps_changing(paths):
    def append(path):
        for turn in range(600 if FULL else 60):
            with opened(f"{path}.{turn // 6}", os.O_WRONLY | os.O_APPEND | os.O_CREAT) as fd:
                assert os.write(fd, b"x") == 1

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(append, paths * 2))


def test_an_open_file_outlives_its_removal_elsewhere(paths):
    (here, there) = paths
    data = os.urandom(3 * BLOCK_BYTES)
    there.write_bytes(data)
    with opened(here) as fd:
        there.unlink()
        os.pwrite(fd, b"x", 0)
        os.fsync(fd)
        os.ftruncate(fd, BLOCK_BYTES + 1)
        os.ftruncate(fd, BLOCK_BYTES + 3)
        assert os.pread(fd, ALL, 0) == b"x" + data[1 : BLOCK_BYTES + 1] + bytes(2)


@pytest.mark.parametrize("replaced", [False, True])
def test_an_open_file_that_is_removed_here_has_what_stat_has_shown(paths, replaced):
    here, there = paths
    there.write_bytes(b"old")
    with opened(here) as fd:
        there.write_bytes(b"new and longer")
        here.chmod(0o600)  # which brings the attributes
        assert os.fstat(fd).st_size == 14
        if replaced:
            here.with_suffix(".new").touch()
            here.with_suffix(".new").rename(here)
        else:
            here.unlink()
        assert by_mapping(fd, 14) == b"new and longer"


@pytest.mark.parametrize("held", [False, True])
def test_random_work_in_turns_is_like_an_array_of_bytes(paths, held):
    dice = random.Random(held)
    model = bytearray(b"x")
    paths[0].write_bytes(model)
    with opened(paths[0] if held else os.devnull), opened(paths[1] if held else os.devnull):
        for turn in range(1500 if FULL else 60):
            with opened(dice.choice(paths)) as fd:
                for _ in range(dice.randrange(4)):
                    change(fd, model, dice)
                is_right = dice.choice(READERS)(fd, len(model)) == model
                assert is_right, turn


def test_an_ending_mount_commits_over_what_another_has_written(machines, paths):
    there = paths[0]
    top = machines.mount(3)
    there.write_bytes(b"..")
    with refused(errno.ENOTCONN), opened(top / there.name) as fd:
        os.write(fd, b"1")
        there.write_bytes(b".2")
        machines.end(top, signal.SIGTERM)
    assert there.read_bytes() == b"12"


def test_programs_can_be_killed_while_the_block_servers_are_away(machines, paths):
    """The second one waits behind the commit that the first has left."""
    here, there = paths
    here.touch()
    with machines.without_block_servers():
        for _ in range(2):
            program = subprocess.Popen(["sh", "-c", 'exec 3>>"$0"; echo; echo x >&3', here], stdout=subprocess.PIPE)
            with program.stdout:
                program.stdout.readline()
            with pytest.raises(subprocess.TimeoutExpired):
                program.wait(0.3)
            program.kill()
            program.wait(TIMEOUT_S / 6)
    here.write_bytes(b"back")
    assert there.read_bytes() == b"back"


@pytest.mark.parametrize(("grows", "readers"), [(False, 3), (True, 1), (True, 3)])
def test_readers_beside_a_writer_never_see_less_than_was_closed(paths, grows, readers):
    (here, there) = paths
    closed = [0]
    there.write_bytes(bytes(9000))

    def write():
        for value in range(1, 250 if FULL else 50):
            with opened(there) as fd:
                os.write(fd, bytes([value]) * (9000 + grows * value * 1000))
                os.utime(fd, (1, 1))
            closed.append(value)

    def read(how):
        while not writing.done():
            least = closed[-1]
            with opened(here, os.O_RDONLY) as fd:
                data = how(fd, None)
            size = 9000 + grows * least * 1000
            assert len(data) >= size
            assert min(data) >= least

    with ThreadPoolExecutor(4) as pool:
        writing = pool.submit(write)
        list(pool.map(read, [by_read, by_read, by_sendfile][:readers]))
        writing.result()


@pytest.mark.long
def test_a_lock_brings_a_smaller_size_while_other_locks_come_and_go(paths):
    here, there = paths
    here.touch()

    def work(path, how, size):
        with opened(path, os.O_RDWR | os.O_CREAT) as fd:
            for _ in range(200):
                flock(fd, how)
                assert os.pread(fd, ALL, 0).count(0) == 0
                if size:
                    os.pwrite(fd, b"x" * size, 0)
                    os.ftruncate(fd, size)
                flock(fd, LOCK_UN)
                time.sleep(0.002)

    jobs = [(here, LOCK_EX, 5000), (there, LOCK_EX, 70_000), (there, LOCK_SH, 0)]
    jobs += [(path.with_suffix(suffix), LOCK_EX, 0) for path in paths for suffix in (".1", ".2")]
    with ThreadPoolExecutor(len(jobs)) as pool:
        for job in [pool.submit(work, *job) for job in jobs]:
            job.result()


def test_a_lock_ends_the_attributes_that_a_link_has_brought(paths):
    here, there = paths
    here.write_bytes(b"x" * 70_000)
    with opened(here, os.O_RDWR) as ours, opened(there, os.O_RDWR) as theirs:

        def resize(size):
            flock(theirs, LOCK_EX)
            os.pwrite(theirs, b"x" * size, 0)
            os.ftruncate(theirs, size)
            flock(theirs, LOCK_UN)

        resize(100)
        os.fchmod(ours, 0o640)
        resize(5000)
        os.link(here, here.with_suffix(".link"))
        resize(200)
        flock(ours, LOCK_EX)
        assert os.fstat(ours).st_size == 200


def test_many_senders_beside_a_writer_get_all_that_was_closed(paths):
    (here, there) = paths
    closed = [1]
    there.write_bytes(b"x")

    def write():
        for _ in range(4000 if FULL else 200):
            with opened(there, os.O_WRONLY | os.O_APPEND) as fd:
                os.write(fd, b"x")
            closed[0] += 1

    def read(how):
        while not writing.done():
            (least,) = closed
            with opened(here, os.O_RDONLY) as fd:
                assert len(how(fd, None)) >= least

    with ThreadPoolExecutor(9) as pool:
        writing = pool.submit(write)
        list(pool.map(read, [by_read] * 2 + [by_sendfile] * 6))
        writing.result()


def sent(path):
    with opened(path, os.O_RDONLY) as fd:
        return by_sendfile(fd, None)


def grown_behind_the_kernel(here, there):
    there.write_bytes(b"1")
    assert here.read_bytes() == b"1"
    here.stat()
    there.write_bytes(b"12")


@pytest.mark.parametrize("flags", [os.O_RDONLY, os.O_WRONLY | os.O_CREAT])
def test_an_open_that_finds_its_name_gone_leaves_the_next_its_second_attempt(paths, flags):
    here, there = paths
    for suffix in ("", ".other"):
        grown_behind_the_kernel(here.with_suffix(suffix), there.with_suffix(suffix))
    there.rename(there.with_suffix(".rotated"))
    assert not here.with_suffix(".none").exists()  # so the mount learns that the directory has changed
    with contextlib.suppress(FileNotFoundError):
        os.close(os.open(here, flags))
    assert sent(here.with_suffix(".other")) == b"12"


def test_a_replaced_symlink_leads_to_the_present_size(paths):
    here, there = paths
    there.mkdir()
    for suffix in (".link", ".new"):
        there.with_suffix(suffix).symlink_to(f"{there.name}/f")
    assert here.with_suffix(".link").is_symlink()
    grown_behind_the_kernel(here / "f", there / "f")
    there.with_suffix(".new").rename(there.with_suffix(".link"))
    assert sent(here.with_suffix(".link")) == b"12"


def test_a_client_that_may_only_read_cannot_open_for_writing(machines, paths):
    paths[1].write_bytes(b"kept")
    add_client(machines.cluster.directory, "reader", rights="ro")
    run(*QUNFS, "reload", machines.cluster.directory)
    top = machines.system.directory / "reader"
    top.mkdir()
    run(*QUNFS, "mount", machines.cluster.directory, top, "--client", "reader")
    try:
        assert (top / paths[1].name).read_bytes() == b"kept"
        with refused(errno.EACCES), opened(top / paths[1].name, os.O_WRONLY | os.O_APPEND):
            pass
    finally:
        mounts.unmount(top, seconds_max=TIMEOUT_S)


@pytest.fixture
def gatherer(machines):
    with machines.mounted(2, "writeback") as top:
        yield top


def test_close_fails_if_the_gathered_creation_of_its_file_is_refused(gatherer, paths):
    here = gatherer / paths[1].name
    there = paths[1]
    (daemon,) = mounts.daemons_of(here.parent)
    there.mkdir()
    for name in map(str, range(5)):
        (here / name).mkdir()
        for _ in range(20):  # which earns a delegation
            (here / name / "f").touch()
            (here / name / "f").unlink()
        with opened(here / name, os.O_RDONLY) as folder:
            os.fsync(folder)
        fd = os.open(here / name / "f", os.O_WRONLY | os.O_CREAT)
        with stopped(daemon), contextlib.suppress(OSError):  # the creation has arrived
            (there / name).rmdir()
        if not (there / name).exists():
            break
        os.close(fd)
    else:
        pytest.skip("the mount has sent each creation before it was stopped")
    os.write(fd, b"mine")
    with refused(errno.EIO):
        os.close(fd)
