"""Names that are looked up only to be created: the mount misses nothing that others have made."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.fuse_mounts import FROZEN
from tests.support.syscalls import as_user, refused

pytestmark = pytest.mark.full


USER = 1234
CREATE = os.O_CREAT | os.O_WRONLY
EXCLUSIVE = os.O_CREAT | os.O_EXCL | os.O_RDWR


@pytest.fixture
def two(mounter, namespace):
    """A directory at two mounts; the first has made it, and knows all names in it."""
    b = mounter(namespace, "b", *FROZEN)
    a = mounter(namespace, "a", *FROZEN)
    (a.path / "d").mkdir()
    yield a.path / "d", b.path / "d"
    for mount in (a, b):
        assert mount.unmount() == 0
        assert "Traceback" not in mount.text()


def make(path: Path | str, flags: int) -> int:
    """Open a file and close it; its inode."""
    fd = os.open(path, flags, 0o666)
    try:
        return os.fstat(fd).st_ino
    finally:
        os.close(fd)


def test_what_another_mount_has_made_is_opened(two):
    a, b = two
    (b / "f").touch()
    assert make(a / "f", CREATE) == (b / "f").stat().st_ino
    (b / "g").touch()
    with refused(errno.EEXIST):
        make(a / "g", EXCLUSIVE)
    (b / "sub").mkdir()
    with refused(errno.EISDIR):
        make(a / "sub", CREATE)


def test_two_mounts_that_create_a_file_open_the_same(two):
    with ThreadPoolExecutor(2) as pool:
        for number in range(20):
            made = pool.map(lambda place, name=f"{number}": make(place / name, CREATE), two)
            assert len(set(made)) == 1


def test_what_another_mount_has_made_is_found_on_the_way(two):
    """Only the last part of a path is created: those before it, by way of links too, are looked up."""
    a, b = two
    (b / "sub").mkdir()
    make(a / "sub" / "f", CREATE)
    (b / "f").mkdir()
    (a / "link").symlink_to("f/g")
    make(a / "link", CREATE)
    assert (b / "sub" / "f").exists()
    assert (b / "f" / "g").exists()


def test_who_may_not_create_opens_what_another_mount_has_made(two):
    a, b = two
    (b / "f").touch()
    (b / "f").chmod(0o666)
    as_user(USER, lambda: make(a / "f", CREATE))

    def create():
        with refused(errno.EACCES):
            make(a / "g", CREATE)

    as_user(USER, create)
