"""Contents that go from one mount's store to another's while files are open."""

import errno
import os
import uuid

import pytest

from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.protocol.model.operation import Credentials
from tests.support.syscalls import read_refused, refused

pytestmark = pytest.mark.full


STRICT = ("attr_timeout=0", "entry_timeout=0")


@pytest.fixture
def two(mounter, namespace):
    a = mounter(namespace, "a", *STRICT)
    b = mounter(namespace, "b", *STRICT)
    yield a, b
    for mount in (a, b):
        assert mount.unmount() == 0
        assert "Traceback" not in mount.text()


def test_what_was_written_elsewhere_since_an_open_has_looked_is_not_truncated(two, namespace):
    a, b = two
    (b.path / "f").write_bytes(b"x")
    os.truncate(b.path / "f", 0)
    obj = (b.path / "f").stat().st_ino
    statuses = []

    async def write_in_b():
        service = MetadataService(namespace.core, 6, lambda bits: 1 << bits - 1)
        store = uuid.UUID((b.contents / "store").read_text().split()[0]).bytes
        new = sattr3(size=100, wrote=True, store=store)
        statuses.append((await service.setattr(Credentials(0, 0), obj, new)).status)

    namespace.clients[0].before_update.append(write_in_b)
    with open(a.path / "f", "ab", buffering=0) as file, refused(errno.EREMOTE):
        file.write(b"y")
    assert statuses == [nfsstat3.NFS3_OK]
    assert (b.path / "f").stat().st_size == 100


def test_opening_an_emptied_file_elsewhere_changes_nothing(two):
    here, there = (mount.path / "f" for mount in two)
    there.write_bytes(b"x")
    os.truncate(there, 0)
    before = there.stat()
    with open(here, "r+b") as file:
        assert (there.stat().st_mtime_ns, there.stat().st_ctime_ns) == (before.st_mtime_ns, before.st_ctime_ns)
        file.truncate(3)
    assert here.read_bytes() == bytes(3)


def test_an_emptied_file_of_another_store_serves_as_a_scratch_file(two):
    here, there = (mount.path / "f" for mount in two)
    there.write_bytes(b"x")
    os.truncate(there, 0)
    with open(here, "r+b", buffering=0) as file:
        here.unlink()
        file.write(b"new")
        assert os.pread(file.fileno(), 9, 0) == b"new"


def test_an_empty_file_that_changes_while_it_is_opened_is_taken_over_all_the_same(two, namespace):
    a, b = two
    (b.path / "f").write_bytes(b"x")
    os.truncate(b.path / "f", 0)
    obj = (b.path / "f").stat().st_ino

    async def change_mode():
        service = MetadataService(namespace.core, 6, lambda bits: 1 << bits - 1)
        await service.setattr(Credentials(0, 0), obj, sattr3(mode=0o604))

    namespace.clients[0].before_update.append(change_mode)
    with (a.path / "f").open("ab") as file:
        file.write(b"of a")
    assert (a.path / "f").read_bytes() == b"of a"
    assert (a.path / "f").stat().st_mode & 0o777 == 0o604


def test_removal_does_not_bring_back_contents_that_another_store_took_over(two):
    a, b = two
    (a.path / "f").write_bytes(b"x" * 100)
    fd = os.open(a.path / "f", os.O_RDWR)
    try:
        (b.path / "f").write_bytes(b"y" * 50)
        os.unlink(a.path / "f")
        assert (os.fstat(fd).st_nlink, os.fstat(fd).st_size) == (0, 50)
        with read_refused(errno.EREMOTE):
            os.pread(fd, 100, 0)
        with refused(errno.EREMOTE):
            os.pwrite(fd, b"z", 0)
    finally:
        os.close(fd)


def test_an_empty_removed_file_of_another_store_can_be_opened_again_for_writing(two):
    a, b = two
    (b.path / "f").write_bytes(b"x")
    os.truncate(b.path / "f", 0)
    fd = os.open(a.path / "f", os.O_RDONLY)
    try:
        os.unlink(a.path / "f")
        again = os.open(f"/proc/self/fd/{fd}", os.O_WRONLY)
        try:
            os.write(again, b"y")
        finally:
            os.close(again)
        assert os.read(fd, 2) == b"y"
    finally:
        os.close(fd)


def test_unreported_writes_do_not_show_once_another_store_took_the_file_over(two):
    a, b = two
    (a.path / "f").write_bytes(b"x" * 100)
    fd = os.open(a.path / "f", os.O_RDWR)
    try:
        os.pwrite(fd, b"x" * 100, 100)
        (b.path / "f").write_bytes(b"y" * 50)
        assert os.stat(a.path / "f").st_size == 50
        with refused(errno.EREMOTE):
            os.fsync(fd)
        assert os.fstat(fd).st_size == 50
        with read_refused(errno.EREMOTE):
            os.pread(fd, 100, 0)
    finally:
        with refused(errno.EREMOTE):
            os.close(fd)


def test_an_open_file_that_was_removed_elsewhere_can_be_truncated(two):
    a, b = two
    fd = os.open(a.path / "f", os.O_CREAT | os.O_RDWR)
    try:
        os.write(fd, b"0123456789")
        os.fsync(fd)
        os.unlink(b.path / "f")
        os.ftruncate(fd, 3)
        assert os.pread(fd, 100, 0) == b"012"
        assert (os.fstat(fd).st_nlink, os.fstat(fd).st_size) == (0, 3)
    finally:
        os.close(fd)


@pytest.mark.parametrize("fate", ["removed", "taken over"])
def test_times_and_modes_are_set_though_what_was_written_can_go_nowhere(two, fate):
    """The writer hears of it when it closes; nobody else does."""
    a, b = two
    (a.path / "f").write_bytes(b"old")
    fd = os.open(a.path / "f", os.O_RDWR)
    os.write(fd, b"new")
    if fate == "removed":
        (b.path / "f").unlink()
    else:
        os.truncate(b.path / "f", 0)
        (b.path / "f").write_bytes(b"of b")
        (a.path / "f").chmod(0o640)
        assert (b.path / "f").stat().st_mode & 0o777 == 0o640
    os.utime(fd, ns=(1, 2))
    os.fchmod(fd, 0o604)
    assert (os.fstat(fd).st_mtime_ns, os.fstat(fd).st_mode & 0o777) == (2, 0o604)
    if fate == "removed":
        os.close(fd)
        return
    assert ((b.path / "f").stat().st_mtime_ns, (b.path / "f").read_bytes()) == (2, b"of b")
    with refused(errno.EREMOTE):
        os.close(fd)
