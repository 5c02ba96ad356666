"""Calls by path go by the names as they are now, whatever the kernel and the mount have cached."""

import errno
import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from qunfs.fuse_client.caller_syscalls import SyscallKind, syscall_kind_of
from tests.support.fuse_mounts import Mounter, _open_directory, needs_calls
from tests.support.paths import OPTIONS, RENAME_EXCHANGE, RENAME_NOREPLACE, held, opened, rename2
from tests.support.served_namespace import Namespace
from tests.support.syscalls import as_user, refused

pytestmark = pytest.mark.full


USER = 1234


@pytest.fixture(scope="module")
def mounts():
    with _open_directory() as base, closing(Namespace(base / "namespace")) as served, closing(Mounter(base)) as start:
        there = start(served, "there", *OPTIONS)
        here = start(served, "here", *OPTIONS)
        yield here, there, served
        for mount in (here, there):
            assert "Traceback" not in mount.text()


@pytest.fixture
def two(mounts):
    """An empty directory at the mount under test, and at another."""
    here, there, served = mounts
    name = served.new_directory()
    return here.path / name, there.path / name


def save_as_editors_do(directory, name="f"):
    (directory / name).rename(directory / f"{name}~")
    (directory / name).touch()
    return (directory / name).stat().st_ino


def swap(directory):
    (directory / "cur").rename(directory / "old")
    (directory / "new").rename(directory / "cur")


@pytest.fixture
def releases(two):
    """Two trees; the mount under test has used the first, and the second has taken its name since."""
    here, there = two
    for name in ("cur", "new"):
        (here / name / "sub").mkdir(parents=True)
        (here / name / "sub" / "f").write_text(name)
        (here / name / "sub" / f"only in {name}").touch()
    swap(there)
    return here / "cur" / "sub", there


KNOWING = {
    "made": lambda _: None,
    "opened": opened,
    "listed": lambda path: os.listdir(path.parent),
}
FLAGS = [os.O_RDONLY, os.O_WRONLY | os.O_TRUNC, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, os.O_RDWR | os.O_APPEND]


@pytest.mark.parametrize("flags", FLAGS)
@pytest.mark.parametrize("known", KNOWING)
def test_an_open_finds_the_file_that_an_editor_has_saved(two, known, flags):
    here, there = two
    (here / "f").write_text("one")
    KNOWING[known](here / "f")
    new = save_as_editors_do(there)
    assert opened(here / "f", flags) == new
    assert (here / "f~").read_text() == "one"


def test_a_stat_just_before_is_not_taken_for_part_of_the_open(two):
    here, there = two
    for number in range(10):
        (there / f"{number}").touch()
        (here / f"{number}").stat()
        (there / f"{number}").rename(there / "backup")
        with refused(errno.ENOENT):
            opened(here / f"{number}")


BY_PATH = {
    "chmod": lambda path: path.chmod(0o600),
    "chown": lambda path: os.chown(path, USER, USER),
    "lchown": lambda path: os.lchown(path, USER, USER),
    "utimes": lambda path: os.utime(path, (1, 1)),
    "setxattr": lambda path: os.setxattr(path, "user.a", b""),
}


@pytest.mark.parametrize("call", BY_PATH)
def test_a_change_by_path_spares_the_backup(two, call):
    here, there = two
    (here / "f").touch()
    (here / "f").stat()
    save_as_editors_do(there)
    before = [(there / name).stat().st_ctime_ns for name in ("f", "f~")]
    BY_PATH[call](here / "f")
    assert (there / "f").stat().st_ctime_ns > before[0]
    assert (there / "f~").stat().st_ctime_ns == before[1]


@pytest.mark.parametrize("make", [os.mknod, os.mkdir])
def test_questions_by_path_get_present_answers(two, make):
    here, there = two

    def answers():
        mode = (here / "f").stat().st_mode & 0o777
        return mode, os.listxattr(here / "f")

    assert not (here / "f").exists()
    make(there / "f", 0o600)
    assert answers() == (0o600, [])
    os.setxattr(there / "f", "user.a", b"")
    assert answers() == (0o600, ["user.a"])
    (there / "f").chmod(0o700)
    assert os.access(here / "f", os.X_OK)
    (there / "f").rename(there / "g")
    assert not os.access(here / "f", os.F_OK)
    assert not (here / "f").exists()


def test_a_replaced_link_has_its_new_target(two):
    here, there = two
    for target in ("one", "two"):
        (there / "new").symlink_to(target)
        (there / "new").rename(there / "link")
        assert ((here / "link").lstat().st_size, os.readlink(here / "link")) == (3, target)


def test_programs_that_look_first_make_again_what_another_mount_has_removed(two):
    here, there = two
    (here / "source").write_text("data")
    for _ in range(2):
        os.makedirs(here / "a/b", exist_ok=True)
        subprocess.run(["cp", here / "source", here / "copy"], check=True)
        assert (here / "copy").stat().st_size == 4
        (there / "copy").unlink()
        (there / "a/b").rmdir()
        (there / "a").rmdir()


def test_truncating_by_name_spares_the_backup(two):
    here, there = two
    (here / "f").write_text("one")
    save_as_editors_do(there)
    os.truncate(here / "f", 0)
    assert (here / "f~").read_text() == "one"


def test_a_link_is_made_to_the_file_that_an_editor_has_saved(two):
    here, there = two
    (here / "f").touch()
    with held(here / "f") as fd, held(here) as directory:
        new = save_as_editors_do(there)
        os.link(f"/proc/self/fd/{fd}", "by descriptor", dst_dir_fd=directory)
        os.link(here / "f", here / "by name")
        assert [(there / name).stat().st_ino for name in ("by descriptor", "by name")] == [os.fstat(fd).st_ino, new]


def test_all_threads_find_it(two):
    here, there = two
    (here / "f").touch()
    with ThreadPoolExecutor(4) as pool:
        for _ in range(10):
            new = save_as_editors_do(there)
            assert set(pool.map(opened, [here / "f"] * 8)) == {new}


@pytest.mark.parametrize("links", [2, 20])
def test_each_hard_link_counts_by_itself(two, links):
    here, there = two
    (here / "f").write_text("one")
    for number in range(1, links):
        os.link(here / "f", here / f"{number}")
    (there / "f").unlink()
    (there / "f").touch()
    assert (here / "1").read_text() == "one"
    (here / "f").write_text("two")
    assert (here / "1").read_text() == "one"


def test_a_directory_on_the_way_was_swapped(releases):
    sub, there = releases
    (sub / "f").write_text("written")
    assert (sub.parents[1] / "old/sub/f").read_text() == "cur"
    assert (there / "cur/sub/f").stat().st_size == len("written")


def test_a_name_that_only_the_new_directory_has(releases):
    opened(releases[0] / "only in new")


def test_the_new_directory_is_listed(releases):
    assert sorted(os.listdir(releases[0])) == ["f", "only in new"]


def test_a_name_is_removed_from_the_new_directory(releases):
    sub, there = releases
    (sub / "f").unlink()
    assert "f" in os.listdir(there / "old/sub")


def _from_beside(make):
    def create(path):
        (path.parent / "source").touch()
        make(path.parent / "source", path)

    return create


CREATIONS = {
    "open": lambda path: opened(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY),
    "mkdir": os.mkdir,
    "mkfifo": os.mkfifo,
    "symlink": lambda path: os.symlink("target", path),
    "link": _from_beside(os.link),
    "rename": _from_beside(lambda source, path: rename2(source, path, RENAME_NOREPLACE)),
}


@pytest.mark.parametrize("how", CREATIONS)
@pytest.mark.parametrize("name", ["made", "only in cur"])
def test_a_name_is_made_in_the_new_directory(releases, how, name):
    sub, there = releases
    CREATIONS[how](sub / name)
    assert name in os.listdir(there / "cur/sub")


@pytest.mark.parametrize("how", CREATIONS)
def test_a_name_that_is_gone_can_be_taken(two, how):
    here, there = two
    (here / "source").touch()
    (here / "lock").touch()
    (there / "lock").rename(there / "broken")
    CREATIONS[how](here / "lock")
    with refused(errno.EEXIST):
        CREATIONS[how](there / "lock")


def _remove_at(path, remove, suffix=""):
    with held(path.parent) as directory:
        remove(path.name + suffix, dir_fd=directory)


@pytest.mark.parametrize(
    "call",
    [
        os.unlink,
        os.rmdir,
        lambda path: os.unlink(f"{path}/"),
        lambda path: os.unlink(path / path.name),
        lambda path: _remove_at(path, os.unlink),
        lambda path: _remove_at(path, os.unlink, "/"),
        lambda path: _remove_at(path, os.rmdir),
        lambda path: os.rename(path, path),
    ],
)
@pytest.mark.parametrize("is_directory", [False, True])
def test_a_removed_name_gives_only_enoent(two, call, is_directory):
    here, there = two
    if is_directory:
        (here / "x/entry").mkdir(parents=True)
        shutil.rmtree(there / "x")
    else:
        (here / "x").touch()
        (there / "x").unlink()
    with refused(errno.ENOENT):
        call(here / "x")


def test_an_unlink_finds_that_a_file_has_become_a_directory(two):
    here, there = two
    (here / "x").touch()
    (there / "x").unlink()
    (there / "x").mkdir()
    with refused(errno.EISDIR):
        (here / "x").unlink()


def test_exchanged_directories(two):
    here, there = two
    for name in "ab":
        (here / name).mkdir()
        (here / name / "f").write_text(name)
    rename2(there / "a", there / "b", RENAME_EXCHANGE)
    assert [(here / name / "f").read_text() for name in "ab"] == ["b", "a"]


def test_a_directory_that_was_made_anew_is_listed(two):
    here, there = two
    (here / "d").mkdir()
    (there / "d").rmdir()
    (there / "d" / "new").mkdir(parents=True)
    assert os.listdir(here / "d") == ["new"]


@pytest.mark.parametrize("keeps_old", [True, False])
def test_a_link_on_the_way_was_replaced(two, keeps_old):
    here, there = two
    for name in "ab":
        (here / name).mkdir()
        (here / name / "f").write_text(name)
    (here / "cur").symlink_to("a")
    (here / "new").symlink_to("b")
    if keeps_old:
        (there / "cur").rename(there / "old")
    (there / "new").replace(there / "cur")
    assert (here / "cur/f").read_text() == "b"


def test_who_is_in_a_directory_that_moves_stays_there(two):
    here, there = two
    for name in ("cur/sub", "new"):
        (here / name).mkdir(parents=True)
    (here / "cur/sub/f").write_text("one")
    with held(here / "cur") as inside:
        swap(there)
        for number in range(3):
            assert opened("sub/f", dir_fd=inside) == (there / "old/sub/f").stat().st_ino
            opened(f"sub/{number}", os.O_CREAT | os.O_WRONLY, dir_fd=inside)
            opened(".", dir_fd=inside)
            os.rename(f"sub/{number}", f"{number}", src_dir_fd=inside, dst_dir_fd=inside)
            with refused(errno.ENOENT):
                os.stat("none", dir_fd=inside)
            with refused(errno.EEXIST):
                os.mkdir("sub", dir_fd=inside)
        assert sorted(os.listdir(inside)) == ["0", "1", "2", "sub"]
        assert os.listdir(here / "cur") == []


def test_the_directories_above_move_one_after_the_other(two):
    here, there = two
    (here / "a/b/c").mkdir(parents=True)
    with held(here / "a/b/c") as inside:
        for path in ("a/b/c", "a/b", "a"):
            (there / path).rename(there / f"{path}~")
            os.mkdir(path[-1], dir_fd=inside)
            opened(f"{path[-1]}.txt", os.O_CREAT | os.O_WRONLY, dir_fd=inside)
        assert len(os.listdir(inside)) == 6


def test_a_descriptor_is_opened_again_whatever_became_of_its_name(two):
    here, there = two
    (here / "f").write_text("one")
    with held(here / "f") as fd:
        save_as_editors_do(there)
        for _ in range(3):
            assert opened(f"/proc/self/fd/{fd}") == os.fstat(fd).st_ino


def test_who_may_not_search_the_directories_above(two):
    here, _ = two
    (here / "sub").mkdir()
    (here / "sub").chmod(0o777)
    here.chmod(0o700)

    def use():
        for number in range(20):
            opened(f"{number}", os.O_CREAT | os.O_WRONLY, dir_fd=inside)
            opened(f"{number}", dir_fd=inside)

    with held(here / "sub") as inside:
        as_user(USER, use)


def test_a_moved_directory_is_moved_back(two):
    a, b = two
    (b / "taken").mkdir()
    (b / "job").mkdir()
    assert not os.listdir(a / "job")
    os.rename(b / "job", b / "taken/job")
    os.rename(a / "taken/job", a / "again")
    assert sorted(os.listdir(b)) == ["again", "taken"]


def test_a_moved_directory_is_listed_while_something_else_is_renamed(two):
    here, there = two
    for name in ("old", "new", "left", "right"):
        (here / name).mkdir()
    (here / "left/f").touch()
    for number in range(10):
        (here / f"old/{number}").mkdir()
        (there / f"old/{number}").rename(there / f"new/{number}")
    done = threading.Event()

    def rename():
        while not done.is_set():
            (here / "left/f").rename(here / "right/f")
            (here / "right/f").rename(here / "left/f")

    with ThreadPoolExecutor(1) as pool:
        renaming = pool.submit(rename)
        try:
            assert [os.listdir(here / f"new/{number}") for number in range(10)] == [[]] * 10
        finally:
            done.set()
        renaming.result()


@needs_calls
def test_an_open_and_a_stat_each_ask_once(frozen, namespace):
    path = frozen.path / "counted"

    def asked(call):
        before = namespace.asked()
        call(path)
        return namespace.asked() - before

    path.write_text("one")
    assert [asked(call) for call in (os.stat, opened, os.stat, opened)] == [1, 1, 1, 1]


def test_nocto_believes_its_cache(mounter, namespace):
    there = mounter(namespace, "there")
    here = mounter(namespace, "here", *OPTIONS, "revalidate=0")
    (here.path / "f").write_text("one")
    save_as_editors_do(there.path)
    before = namespace.asked()
    assert (here.path / "f").read_text() == "one"
    assert namespace.asked() == before


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="the numbers of system calls are this machine's")
@pytest.mark.parametrize(
    ("call", "purpose"),
    [
        (f"257 0x1 0x2 {os.O_CREAT | os.O_WRONLY:#x} 0x0", SyscallKind.OPENS),
        (f"257 0x1 0x2 {os.O_CREAT | os.O_EXCL:#x} 0x0", SyscallKind.OPENS),
        (f"257 0x1 0x2 {os.O_PATH:#x} 0x0", SyscallKind.OPENS),
        ("262 0x1 0x2 0x0 0x0", SyscallKind.LOOKS),
        ("83 0x1 0x2 0x0 0x0", SyscallKind.USES),
        ("running", SyscallKind.UNKNOWN),
        ("", SyscallKind.UNKNOWN),
    ],
)
def test_what_proc_shows_of_a_lookup(tmp_path, call, purpose):
    (tmp_path / "77").mkdir()
    (tmp_path / "77/syscall").write_text(f"{call}\n")
    assert syscall_kind_of(77, str(tmp_path)) is purpose
    assert syscall_kind_of(78, str(tmp_path)) is SyscallKind.UNKNOWN
