"""Programs that append to one file and follow it, on two mounts."""

import ctypes
import mmap
import os
import time
from concurrent.futures import ThreadPoolExecutor
from fcntl import F_SETFL, fcntl

import pytest

from tests.support.file_io import by_sendfile
from tests.support.replicated_cluster import FULL, TIMEOUT_S, opened, running

pytestmark = pytest.mark.full


APPEND = os.O_WRONLY | os.O_APPEND


@pytest.fixture(scope="module")
def tops():
    with running(0) as machines:
        yield [machines.mount(client, "attr_timeout=0.02") for client in range(2)]


@pytest.fixture
def paths(tops):
    """One new file on both mounts."""
    name = os.urandom(8).hex()
    (tops[0] / name).touch()
    return [top / name for top in tops]


def lines_of(writer, lengths):
    return [(b"%d %d " % (writer, number)).ljust(length, b"x") + b"\n" for number, length in enumerate(lengths)]


def append(path, lines, access=os.O_WRONLY):
    for first in range(0, len(lines), 3):
        with opened(path, access | os.O_APPEND) as fd:
            for line in lines[first : first + 3]:
                assert os.write(fd, line) == len(line)


@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR])
@pytest.mark.parametrize("lengths", [[20, 3000, 5000] * 10, [20, 2_500_000, 9] * 2], ids=["small", "large"])
def test_appends_arrive_whole_and_in_each_writers_order(paths, access, lengths):
    written = [lines_of(writer, lengths) for writer in range(4)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(append, paths * 2, written, [access] * 4))
    for path in paths:
        is_right = sorted(path.read_bytes().splitlines(True), key=lambda line: line[0]) == sum(written, [])  # noqa: RUF017
        assert is_right


@pytest.mark.long
@pytest.mark.parametrize("writers", [1, 2])
def test_followers_read_what_the_log_has_in_the_end(paths, writers):
    written = [lines_of(writer, [332] * (3000 if FULL else 150)) for writer in range(writers)]
    size = sum(len(line) for lines in written for line in lines)
    deadline = time.monotonic() + TIMEOUT_S

    def follow(path):
        seen = b""
        with opened(path, os.O_RDONLY) as fd:
            while len(seen) < size and time.monotonic() < deadline:
                seen += os.read(fd, 2048)
                path.stat()
        return seen

    with ThreadPoolExecutor(6) as pool:
        followers = pool.map(follow, paths * 2)
        list(pool.map(append, paths, written))
        assert [seen == paths[0].read_bytes() for seen in followers] == [True] * 4


def test_a_writev_of_many_buffers_stays_whole_beside_closes_and_another_mount(paths):
    lines = [bytes([letter]) * 1023 + b"\n" for letter in b"ab"]

    def write(path, line):
        with opened(path, APPEND) as fd:
            for _ in range(10):
                assert os.writev(fd, [line[at : at + 1] for at in range(1024)]) == 1024

    with ThreadPoolExecutor(2) as pool:
        writers = [pool.submit(write, *each) for each in zip(paths, lines, strict=True)]
        while not all(writer.done() for writer in writers):
            for path in paths:
                with opened(path, APPEND):  # its close commits
                    pass
        assert [writer.result() for writer in writers] == [None, None]
    assert sorted(paths[0].read_bytes().splitlines(True)) == sorted(lines * 10)


@pytest.mark.long
def test_an_append_that_memory_cannot_hold_gives_a_short_count(paths):
    with opened(paths[0], APPEND) as fd:
        count = os.write(fd, bytes(40 << 20))
    assert 16 << 20 <= count == paths[0].stat().st_size < 40 << 20


def test_appending_can_begin_by_fcntl(paths):
    here, there = paths
    with opened(here, os.O_WRONLY) as fd:
        fcntl(fd, F_SETFL, os.O_APPEND)
        there.write_bytes(b"theirs;")
        os.write(fd, b"mine")
    assert here.read_bytes() == there.read_bytes() == b"theirs;mine"


def test_a_log_that_another_mount_empties_shows_no_zeros(paths):
    here, there = paths
    here.write_bytes(b"x" * 10_000)
    with opened(here, APPEND) as log, opened(here, os.O_RDONLY) as reader:
        os.write(log, b"kept;")
        there.write_bytes(b"")
        os.write(log, b"new")
        assert os.read(reader, 20_000) == b"kept;new"


def test_sendfile_has_the_size_of_the_open_beside_a_writer_on_the_same_mount(paths):
    here, there = paths
    with opened(here, os.O_WRONLY) as writer:
        for size in range(1000, 9000, 1000):
            os.pwrite(writer, b"x", 0)
            there.write_bytes(b"x" * size)
            with opened(here, os.O_RDONLY) as fd:
                assert by_sendfile(fd, None) == b"x" * size


@pytest.mark.parametrize("renamed", ["file", "directory"])
def test_what_was_mapped_is_there_when_its_name_is(paths, renamed):
    here, there = (path.with_suffix(".d") for path in paths)
    libc = ctypes.CDLL(None)
    data = os.urandom(1 << 20)
    libc.mmap.restype = ctypes.c_void_p
    here.mkdir()
    for name in "abcd":
        (here / "new").mkdir(exist_ok=True)
        with opened(here / "new/f", os.O_RDWR | os.O_CREAT) as fd:  # Python's mmap would close a descriptor last
            os.ftruncate(fd, len(data))
            address = ctypes.c_void_p(libc.mmap(None, len(data), mmap.PROT_WRITE, mmap.MAP_SHARED, fd, 0))
        ctypes.memmove(address, data, len(data))
        libc.munmap(address, len(data))
        (here / ("new/f" if renamed == "file" else "new")).rename(here / name)
        is_right = (there / name if renamed == "file" else there / name / "f").read_bytes() == data
        assert is_right


@pytest.mark.parametrize(
    ("sync", "name", "seen"),
    [(os.fsync, "..", b"data"), (os.fsync, "a", b"data"), (os.fsync, "c", b""), (os.fdatasync, "a", b"")],
)
def test_a_sync_of_a_directory_commits_the_open_files_below_it(paths, sync, name, seen):
    here, there = (path.with_suffix(".d") for path in paths)
    for made in ("a/b", "c"):
        (here / made).mkdir(parents=True)
    with opened(here / "a/b/f", APPEND | os.O_CREAT) as fd, opened(here / name, os.O_RDONLY) as directory:
        for _ in range(3):  # the regular commit may come between
            os.ftruncate(fd, 0)
            os.write(fd, b"data")
            sync(directory)
            if (found := (there / "a/b/f").read_bytes()) == seen or seen:
                break
        assert found == seen
