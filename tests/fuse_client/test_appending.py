"""O_APPEND: the end is where the contents end, and not where the kernel took it to be."""

import mmap
import os
from pathlib import Path

import pytest

from tests.fuse_client.crashes import crash
from tests.support.file_io import write_in_place
from tests.support.syscalls import in_child

pytestmark = pytest.mark.full


def append(path: Path, *pieces: bytes) -> None:
    """As a shell does: Python's own open() asks for the size, and so refreshes what the kernel knows."""
    fd = os.open(path, os.O_WRONLY | os.O_APPEND)
    for piece in pieces:
        assert os.write(fd, piece) == len(piece)
    os.close(fd)


def test_one_write_can_stop_appending(m):
    fd = os.open(m / "f", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    try:
        os.write(fd, b"....")
        write_in_place(fd, b"x", 1)
    finally:
        os.close(fd)
    append(m / "f", b"!")
    assert (m / "f").read_bytes() == b".x..!"


def test_nothing_is_left_before_what_is_appended_after_a_truncation_elsewhere(mounter, namespace):
    a = mounter(namespace, "a")
    b = mounter(namespace, "b")
    (a.path / "log").write_bytes(b"x" * 100)
    for _ in range(3):
        (b.path / "log").write_bytes(b"")
        append(a.path / "log", b"one line\n", b"another\n")
        assert (a.path / "log").read_bytes() == b"one line\nanother\n"
        assert (a.path / "log").stat().st_size == 17
    assert (a.unmount(), b.unmount()) == (0, 0)


def test_what_a_killed_mount_had_not_reported_is_not_overwritten(mounter, namespace):
    mount = mounter(namespace)
    (mount.path / "log").write_bytes(b"reported;")
    log = os.open(mount.path / "log", os.O_WRONLY | os.O_APPEND)
    os.write(log, b"not reported;")
    crash(mount, log)
    again = mounter(namespace)
    assert (again.path / "log").stat().st_size == 22
    append(again.path / "log", b"new")
    assert (again.path / "log").read_bytes() == b"reported;not reported;new"
    assert again.unmount() == 0


@pytest.mark.parametrize("size", [4096, 10_000])
def test_pages_of_a_mapping_stay_where_they_are(mappable, size):
    """The kernel writes them back by any descriptor that may write, this one included."""

    def write() -> None:
        fd = os.open(mappable / "f", os.O_RDWR | os.O_APPEND)
        with mmap.mmap(fd, size) as mapped:
            mapped[:5] = b"start"
            mapped[size - 3 :] = b"end"
            os.write(fd, b"appended")
            mapped.flush()
        os.close(fd)

    (mappable / "f").write_bytes(b"." * size)
    in_child(write)  # the replicas are in this process, and a mapping holds the interpreter
    assert (mappable / "f").read_bytes() == b"start" + b"." * (size - 8) + b"end" + b"appended"


def test_a_log_that_stays_open_goes_on_when_another_mount_empties_it(mounter, namespace):
    a = mounter(namespace, "a")
    b = mounter(namespace, "b")
    (a.path / "log").write_bytes(b"x" * 100)
    log = os.open(a.path / "log", os.O_WRONLY | os.O_APPEND)
    for notice in (lambda: None, (a.path / "log").read_bytes):
        (b.path / "log").write_bytes(b"")
        notice()
        os.write(log, b"one line\n")
        os.fsync(log)
        assert (a.path / "log").read_bytes() == b"one line\n"
    os.close(log)
    assert (a.unmount(), b.unmount()) == (0, 0)
