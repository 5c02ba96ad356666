"""Directories that another mount has moved to a different parent, while this mount's kernel has the old name."""

import errno
import fcntl
import os
from contextlib import ExitStack, closing

import pytest

from qunfs.fuse_client.binding.session import HIDE_CALLERS
from tests.support.fuse_mounts import Mounter, _open_directory, needs_stacks
from tests.support.paths import OPTIONS, RENAME_EXCHANGE, held, opened, rename2
from tests.support.served_namespace import Namespace
from tests.support.syscalls import refused

pytestmark = pytest.mark.full


@pytest.fixture(scope="module", params=["seen", "hidden"])
def mounts(request):
    with _open_directory() as base, closing(Namespace(base / "namespace")) as served, closing(Mounter(base)) as start:
        there = start(served, "there", *OPTIONS)
        with pytest.MonkeyPatch.context() as patch:
            if request.param == "hidden":
                patch.setenv(HIDE_CALLERS, "1")
            here = start(served, "here", *OPTIONS)
        yield here, there, served
        assert "Traceback" not in here.text() + there.text()


@pytest.fixture
def two(mounts):
    here, there, served = mounts
    name = served.new_directory()
    for path in ("job/sub", "taken"):
        (there.path / name / path).mkdir(parents=True)
    return here.path / name, there.path / name


@pytest.mark.parametrize("listed", [False, True])
def test_an_open_directory_is_renamed_after_each_of_many_moves(two, listed):
    here, there = two
    with ExitStack() as stack:
        for number in range(3):
            fd = stack.enter_context(held(here / "job"))
            (there / f"{number}").mkdir()
            (there / "job").rename(there / f"{number}/job")
            if listed:
                assert [entry.inode() for entry in os.scandir(here / f"{number}")] == [os.fstat(fd).st_ino]
            (here / f"{number}/job").rename(here / "job")
            assert opened(here / "job") == opened(there / "job") == os.fstat(fd).st_ino
            assert os.listdir(fd) == ["sub"]


def test_an_open_subdirectory_is_renamed_out_of_a_moved_directory(two):
    here, there = two
    with held(here / "job/sub") as fd:
        (there / "job").rename(there / "taken/job")
        (here / "taken/job/sub").rename(here / "out")
        assert opened(there / "out") == opened(here / "out") == os.fstat(fd).st_ino


@needs_stacks
@pytest.mark.parametrize("mounts", ["seen"], indirect=True)
def test_two_moved_directories_are_exchanged(two):
    here, there = two
    with held(here / "job") as job, held(here / "job/sub") as sub:
        (there / "job/sub").rename(there / "sub")
        (there / "job").rename(there / "taken/job")
        rename2(here / "sub", here / "taken/job", RENAME_EXCHANGE)
        assert [opened(here / name) for name in ("sub", "taken/job")] == [os.fstat(fd).st_ino for fd in (job, sub)]


def test_a_moved_directory_is_not_renamed_into_itself(two):
    here, there = two
    with held(here / "job/sub") as sub:
        (there / "job").rename(there / "taken/job")
        with refused(errno.EINVAL):
            os.rename(here / "taken/job", "loop", dst_dir_fd=sub)


def test_the_old_descriptor_and_the_new_path_show_the_same_directory(two):
    here, there = two
    new = here / "taken/job"
    with held(here / "job") as old:
        os.fstat(old)
        (there / "job").rename(there / "taken/job")
        for mode in (0o700, 0o750):
            new.chmod(mode)
            assert os.fstat(old).st_mode & 0o777 == mode
            os.fchmod(old, mode | 1)
            assert new.stat().st_mode & 0o777 == mode | 1
        assert opened("f", os.O_CREAT, dir_fd=old) == opened(new / "f")


def test_a_directory_keeps_its_path_when_this_mount_moves_it(two):
    here, _ = two
    (here / "taken/other").mkdir()
    with held(here / "job") as job, held(here / "taken/other") as other:
        rename2(here / "job", here / "taken/other", RENAME_EXCHANGE)
        paths = [here / "taken/other", here / "job"]
        assert [os.listdir(path) for path in paths] == [["sub"], []]
        assert [os.readlink(f"/proc/self/fd/{fd}") for fd in (job, other)] == list(map(str, paths))


def test_a_program_inside_follows_when_the_new_name_is_used(two):
    here, there = two
    with held(here / "job") as inside:
        (there / "job").rename(there / "taken/job")
        with refused(errno.ENOENT):
            opened(here / "job")
        opened(here / "taken/job")
        assert os.readlink(f"/proc/self/fd/{inside}") == str(here / "taken/job")
        assert opened("..", dir_fd=inside) == opened(there / "taken")


@pytest.mark.parametrize("mounts", ["hidden"], indirect=True)
def test_a_directory_that_took_the_name_of_another_is_entered(two):
    here, there = two
    (here / "taken/job").mkdir()
    with held(here / "job"):
        (there / "job").rename(there / "taken/job")
        for _ in range(3):  # O_PATH needs no attributes, so nothing confirms the move.
            os.close(os.open(here / "taken/job", os.O_PATH))
        with held(here / "taken/job", os.O_PATH) as path:
            assert opened("sub", dir_fd=path) == opened(there / "taken/job/sub")


def test_a_lock_on_a_moved_directory_holds_under_its_new_name(two):
    here, there = two
    with held(here / "job") as first:
        fcntl.flock(first, fcntl.LOCK_EX)
        (there / "job").rename(there / "taken/job")
        with held(here / "taken/job") as second, refused(errno.EAGAIN):
            fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
