"""Names that are looked up only to be created: the mount need not ask, and misses nothing that others have made."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path

import pyfuse3
import pytest

from qunfs.client.vfs.name_cache import FAILED_LOOKUPS_MIN
from qunfs.fuse_client import name_lookup
from qunfs.fuse_client.caller_syscalls import flags_of_creation
from qunfs.objects.ids import ROOT
from tests.fuse_client.cold_mount import OPEN, site
from tests.support.fuse_mounts import FROZEN, needs_stacks
from tests.support.syscalls import as_user, refused

__all__ = ["site"]

pytestmark = pytest.mark.full


USER = 1234
CREATE = os.O_CREAT | os.O_WRONLY
EXCLUSIVE = os.O_CREAT | os.O_EXCL | os.O_RDWR
OPENAT = {"x86_64": 257, "aarch64": 56}.get(os.uname().machine)
SP = "0x7ffe3c1d2a40"
STACK = "[<0>] fuse_lookup+0xb2/0x1e0\n[<0>] {}+0x12d/0x250\n[<0>] path_openat+0xca5/0x13d0\n"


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


def lookups(namespace, body) -> int:
    before = namespace.calls().get("dir.lookup", 0)
    body()
    return namespace.calls().get("dir.lookup", 0) - before


@needs_stacks
@pytest.mark.skipif(OPENAT is None, reason="the number of openat is not known here")
def test_what_is_created_is_not_looked_up(two, namespace):
    with chdir(two[0]):
        assert lookups(namespace, lambda: make("new", CREATE)) == 0
        assert lookups(namespace, lambda: make("exclusive", EXCLUSIVE)) == 0
        assert lookups(namespace, lambda: Path("none").exists()) == 1
        assert lookups(namespace, lambda: make("none", EXCLUSIVE)) == 0
        Path("none").unlink()
        assert lookups(namespace, lambda: make("none", CREATE)) == 1, "a name that comes and goes"
        assert lookups(namespace, lambda: make("read", os.O_CREAT | os.O_RDONLY)) == 1


@needs_stacks
@pytest.mark.skipif(OPENAT is None, reason="the number of openat is not known here")
def test_a_directory_in_which_much_is_created_is_listed_once(two, namespace):
    a, b = two
    (b.parent / "e").mkdir()
    before = namespace.calls()
    with chdir(a.parent / "e"):
        for number in range(20):
            make(f"{number}", CREATE)
    calls = namespace.calls()
    assert calls["dir.readdir"] - before.get("dir.readdir", 0) == 1
    assert calls["dir.lookup"] - before["dir.lookup"] == 1 + FAILED_LOOKUPS_MIN, (
        "the directory, and names until it is listed"
    )


@pytest.mark.parametrize("flags", [CREATE, EXCLUSIVE, 0])
@pytest.mark.parametrize("is_crowded", [False, True])
async def test_only_an_exclusive_create_in_a_crowded_directory_needs_no_lookup(site, monkeypatch, is_crowded, flags):
    monkeypatch.setattr(name_lookup, "flags_of_creation", lambda _: flags)
    site.call = OPEN
    site.mount._service.is_crowded = lambda _: is_crowded
    await site.mount.getattr(ROOT, site.user)
    theirs = await site.file(ROOT, b"theirs")
    if not (is_crowded and flags == EXCLUSIVE):
        assert (await site.mount.lookup(ROOT, b"theirs", site.user)).st_ino == theirs
        return
    await fails_with(errno.ENOENT, site.mount.lookup(ROOT, b"theirs", site.user))
    assert not site.asked()["dir.lookup"]
    await fails_with(errno.EEXIST, site.mount.create(ROOT, b"theirs", 0o644, flags, site.user))


async def fails_with(code, request):
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await request
    assert raised.value.errno == code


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


@pytest.mark.parametrize(
    ("call", "function", "expected"),
    [
        (f"{OPENAT} 0xffffff9c 0x5589b9e62e10 {CREATE:#x} 0x1b6 0x0 0x0 {SP} 0x7f97", "fuse_atomic_open", CREATE),
        (f"{OPENAT} 0xffffff9c 0x5589b9e62e10 {CREATE:#x} 0x1b6 0x0 0x0 {SP} 0x7f97", "__lookup_slow", 0),
        (f"{OPENAT} 0xffffff9c 0x5589b9e62e10 {os.O_CREAT:#x} 0x1b6 0x0 0x0 {SP} 0x7f97", "fuse_atomic_open", 0),
        (f"{OPENAT} 0xffffff9c 0x5589b9e62e10 {os.O_RDWR:#x} 0x0 0x0 0x0 {SP} 0x7f97", "fuse_atomic_open", 0),
        (f"332 0xffffff9c 0x7ffd77b9b943 {CREATE:#x} 0x0 0x0 0x0 {SP} 0x7f97", "fuse_atomic_open", 0),
        ("running", "fuse_atomic_open", 0),
        ("", "fuse_atomic_open", 0),
        (f"{OPENAT} 0xffffff9c 0x5589b9e62e10 {CREATE:#x} 0x1b6 0x0 0x0 {SP} 0x7f97", None, 0),
    ],
)
@pytest.mark.skipif(OPENAT is None, reason="the number of openat is not known here")
def test_what_proc_shows_of_a_thread(tmp_path, call, function, expected):
    thread = tmp_path / "77"
    thread.mkdir()
    (thread / "syscall").write_text(f"{call}\n")
    if function is not None:
        (thread / "stack").write_text(STACK.format(function))
    assert flags_of_creation(77, str(tmp_path)) == expected
    assert flags_of_creation(78, str(tmp_path)) == 0
