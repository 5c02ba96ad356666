"""What the kernel decides by itself on cached names: that two are one file, that one exists, and what type it has.

Each test changes names at one mount and at once uses them at another, which has just seen the old ones.
"""

import errno
import os
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from qunfs.fuse_client.binding.session import HIDE_CALLERS
from tests.support.fuse_mounts import Mounter, _open_directory
from tests.support.paths import OPTIONS, RENAME_EXCHANGE, RENAME_NOREPLACE, held, opened, rename2
from tests.support.served_namespace import Namespace
from tests.support.syscalls import refused
from tests.support.write_back_cluster import running_site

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
    return here.path / name, there.path / name


MAKE = {
    "file": lambda path: path.touch(exist_ok=False),
    "directory": os.mkdir,
    "symlink": lambda path: path.symlink_to("."),
    "fifo": os.mkfifo,
}
SEE = {"stat": os.lstat, "listing": lambda path: os.listdir(path.parent)}


def remove(path):
    (os.rmdir if stat.S_ISDIR(path.lstat().st_mode) else os.unlink)(path)


def see_inside(path):
    """The kernel keeps the name of a directory only if it was seen with an entry."""
    if stat.S_ISDIR(path.lstat().st_mode):
        (path / "entry").touch()
        (path / "entry").unlink()
    path.lstat()


# ---- two names are one file


@pytest.mark.parametrize("flags", [None, 0, RENAME_NOREPLACE, RENAME_EXCHANGE])
@pytest.mark.parametrize("seen", SEE)
@pytest.mark.parametrize("kind", ["file", "directory", "symlink"])
def test_the_second_rename_to_one_name_fails(two, kind, seen, flags):
    here, there = two
    MAKE[kind](there / "job")
    if seen == "stat":
        see_inside(here / "job")
    SEE[seen](here / "job")
    (there / "job").rename(there / "taken")
    with refused(errno.ENOENT):
        os.rename(here / "job", here / "taken") if flags is None else rename2(here / "job", here / "taken", flags)


@pytest.mark.parametrize("then", ["nothing", *SEE])
@pytest.mark.parametrize("had_target", [False, True])
def test_a_rename_moves_what_has_the_name_by_now(two, had_target, then):
    here, there = two
    if had_target:
        (here / "conf").touch()
    (there / "tmp").touch()
    (here / "tmp").stat()
    (there / "tmp").rename(there / "conf")
    new = opened(there / "tmp", os.O_CREAT)
    if then in SEE:
        SEE[then](here / "conf")
    (here / "tmp").rename(here / "conf")
    assert os.listdir(there) == ["conf"]
    assert opened(there / "conf") == opened(here / "conf") == new


@pytest.mark.parametrize("lost", ["a", "b"])
def test_links_count_as_one_file_only_while_both_are_there(two, lost):
    here, there = two
    (here / "a").touch()
    os.link(here / "a", here / "b")
    (here / "a").rename(here / "b")
    assert sorted(os.listdir(here)) == ["a", "b"]
    (there / lost).unlink()
    opened(there / lost, os.O_CREAT)
    moved = opened(there / "a")
    (here / "a").rename(here / "b")
    assert (os.listdir(there), opened(there / "b")) == (["b"], moved)


@pytest.mark.parametrize("kind", ["file", "directory"])
@pytest.mark.parametrize("use", [os.stat, opened, lambda path: path.rename(path.with_name("on"))])
def test_what_was_renamed_is_usable_under_its_new_name(two, kind, use):
    here, there = two
    MAKE[kind](here / "old")
    see_inside(here / "old")
    opened(here / "old")
    (there / "old").rename(there / "new")
    use(here / "new")


def test_each_race_for_one_name_has_one_winner(two):
    jobs = range(40)
    start = threading.Barrier(2)
    for job in jobs:
        (two[0] / f"job{job}").touch()

    def claim(place):
        won = []
        for job in jobs:
            start.wait(60)
            with suppress(FileNotFoundError):
                (place / f"job{job}").rename(place / f"taken{job}")
                won.append(job)
        return won

    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(claim, two)
    assert sorted(first + second) == list(jobs)


# ---- the type of a name


def rename_over(kind):
    def use(path):
        MAKE[kind](other := path.with_name("other"))
        path.rename(other)

    return use


USES = {
    "file": {
        "write": lambda path: opened(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK),
        "truncate": lambda path: os.truncate(path, 0),
        "unlink": os.unlink,
        "link": lambda path: os.link(path, path.with_name("other")),
        "rename": rename_over("file"),
    },
    "directory": {
        "list": lambda path: opened(path, os.O_DIRECTORY | os.O_NOFOLLOW),
        "create": lambda path: opened(path / "inner", os.O_CREAT | os.O_EXCL),
        "mkdir": lambda path: os.mkdir(path / "inner"),
        "rmdir": os.rmdir,
        "rename": rename_over("directory"),
    },
    "symlink": {"list": os.listdir},
}
SWAPS = [(old, new, use) for old in MAKE for new in USES for use in USES[new] if old != new]


def swap_by_removal(path, kind):
    remove(path)
    MAKE[kind](path)


def swap_by_exchange(path, kind):
    MAKE[kind](path.with_name("spare"))
    rename2(path.with_name("spare"), path, RENAME_EXCHANGE)


@pytest.mark.parametrize("swap", [swap_by_removal, swap_by_exchange])
@pytest.mark.parametrize(("old", "new", "use"), SWAPS)
def test_a_name_is_used_by_its_present_type(two, old, new, use, swap):
    here, there = two
    MAKE[old](there / "x")
    see_inside(here / "x")
    swap(there / "x", new)
    USES[new][use](here / "x")


@pytest.mark.parametrize("use", ["write", "list", "rmdir"])
def test_the_name_of_a_delegated_object_is_used_by_its_present_type(site, use):
    """The kernel keeps such a name for longer, so the mount must take it back before it returns its lease."""
    holder, other = site.mounts
    old, new = ("directory", "file") if use == "write" else ("file", "directory")
    path = holder.delegated() / "x"
    MAKE[old](path)
    with held(holder.path) as top:
        os.fsync(top)
    swap_by_removal(other.view(path), new)
    USES[new][use](path)


@pytest.fixture(scope="module")
def site():
    with running_site(clients=2, b=0) as made:
        made.mount(lingers=True)
        made.mount("nodeleg")
        yield made


# ---- a name exists


@pytest.mark.parametrize("seen", SEE)
@pytest.mark.parametrize("kind", MAKE)
def test_a_removed_name_is_created_anew(two, kind, seen):
    here, there = two
    MAKE[kind](there / "x")
    SEE[seen](here / "x")
    remove(there / "x")
    assert USES["file"]["write"](here / "x") == opened(there / "x")


@pytest.mark.parametrize("new", MAKE)
@pytest.mark.parametrize("old", ["file", "directory"])
def test_a_removed_name_can_be_claimed(two, old, new):
    here, there = two
    MAKE[old](there / "x")
    see_inside(here / "x")
    remove(there / "x")
    MAKE[new](here / "x")
    with refused(errno.EEXIST):
        MAKE[new](there / "x")


def test_a_directory_keeps_its_place_while_this_mount_renames_it(two):
    """A LOOKUP that fails during the rename would detach what is mounted below."""
    here, _ = two
    (here / "old").mkdir()
    done = threading.Event()
    seen = set()

    def walk():
        while not done.is_set():
            with suppress(FileNotFoundError):
                os.stat(here / "old")

    def watch():
        while not done.is_set():
            seen.add(os.readlink(f"/proc/self/fd/{inside}"))

    with held(here / "old") as inside, ThreadPoolExecutor(2) as pool:
        tasks = [pool.submit(walk), pool.submit(watch)]
        try:
            (here / "old").rename(here / "new")
        finally:
            done.set()
        for task in tasks:
            task.result()
    assert seen <= {str(here / "old"), str(here / "new")}


def test_a_link_goes_by_both_of_two_names_that_were_just_kept(two):
    here, there = two
    for round_ in range(3):
        x = f"x{round_}"
        y = f"y{round_}"
        for name in (x, y):
            (there / name).write_bytes(b"")
        found = [(here / name).stat().st_ino for name in (x, y)]
        os.rename(there / y, there / x)
        os.link(here / x, here / y)
        assert (there / y).stat().st_ino == found[1]
