"""semantics.md, "Delegations and writeback" and "Many clients", between a real holder and another real mount.

What follows when a holder with unsent changes is killed or cut off is in test_unsent.py.
"""

import contextlib
import errno
import os
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from qunfs.client.delegation.lease_lifecycle import UPDATES_BEFORE
from qunfs.client.driver.wall_clock import WALL
from tests.support.acls import ACCESS, encode
from tests.support.lingering import AGO_MAX
from tests.support.programs import eventually, stopped
from tests.support.syscalls import as_user, refused
from tests.support.threads import at_once
from tests.support.write_back_cluster import ASKING, fsync, names, running_site

pytestmark = pytest.mark.full


HERE = "queries answered here"
TIME_NS = 1_000_000_000_123_456_789


@pytest.fixture(scope="module")
def site():
    with running_site(clients=10) as made:
        yield made


@pytest.fixture(scope="module")
def other(site):
    return site.mount(ASKING)


@pytest.fixture(scope="module")
def replicas(site):
    return site.observer()


@pytest.fixture(scope="module")
def default(site):
    return site.mount(lingers=True)


@pytest.fixture(scope="module")
def write_back_mount(site):
    return site.mount("writeback", lingers=True)


@pytest.fixture(params=["default", "write_back_mount"])
def holder(request):
    return request.getfixturevalue(request.param)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


# ---- delegations


def test_what_a_mount_keeps_changing_is_delegated_to_it(write_back_mount, other):
    here = write_back_mount.delegated() / "theirs"
    other.view(here).mkdir()
    eventually(write_back_mount.gathers)
    os.utime(here)
    assert not write_back_mount.unsent()
    eventually(lambda: os.utime(here) or write_back_mount.unsent())


def test_nodeleg_and_a_time_out_of_zero_turn_delegations_off(site, other):
    for mount in (site.mount("nodeleg"), other):
        assert not any(mount.gathers() for _ in range(UPDATES_BEFORE))
        eventually(lambda mount=mount: mount.counter("updates") >= 2 * UPDATES_BEFORE)
        assert not mount.counter("leases")


@pytest.mark.parametrize(
    "use",
    [lambda d: (d / "f").read_text(), lambda d: (d / "missing").exists(), os.listdir],
    ids=["open", "lookup", "list"],
)
def test_the_holder_answers_without_asking(default, use):
    here = default.delegated()
    (here / "f").write_text("text")
    before = default.counter(HERE)
    eventually(lambda: [use(here) for _ in range(20)] and default.counter(HERE) > before + 200)


def test_the_holder_sees_what_another_mount_has_completed(holder, other):
    here = holder.delegated()
    (here / "f").write_text("text")
    assert not (here / "new").exists()
    recalled = holder.counter("leases recalled")
    os.truncate(other.view(here / "f"), 0)
    other.view(here / "new").mkdir()
    assert (here / "f").read_text() == ""
    assert (here / "new").is_dir()
    assert names(here) == ["f", "new"]
    eventually(lambda: holder.counter("leases recalled") > recalled)


@pytest.mark.long
@pytest.mark.parametrize("moved", ["above", "file"])
def test_the_holder_opens_by_the_present_names(holder, other, moved):
    """Renaming a directory that is not delegated recalls nothing."""
    here = holder.delegated()
    above = here / "above"
    other.view(above).mkdir()
    eventually(holder.has_lease)
    (above / "f").write_text("old")
    assert (above / "f").read_text() == "old"
    backup = here / "f" if moved == "file" else above.with_name("backup")
    other.view(above / "f" if moved == "file" else above).rename(other.view(backup))
    other.view(above).mkdir(exist_ok=True)
    (above / "f").write_text("new")
    assert (backup if moved == "file" else backup / "f").read_text() == "old"


def test_a_name_that_is_renamed_during_a_recall_leaves_the_kernels_cache(default, other):
    """A rename is often in progress when the holder expires its names."""
    here = default.delegated()
    made = []
    with ThreadPoolExecutor() as threads:
        recalling = threads.submit(other.view(here).chmod, 0o750)
        while not recalling.done():
            (here / "new").mkdir()
            made.append((here / "new").rename(here / str(len(made))))
    recalling.result()
    for path in reversed(made):
        other.view(path).rename(other.view(path.with_suffix(".old")))
        with refused(errno.ENOENT):
            (path / "f").touch()


def test_reading_takes_nothing_from_a_default_mount(default, other):
    here = default.delegated()
    (here / "sent").symlink_to("target")
    with (here / "open").open("x") as file:
        os.fchmod(file.fileno(), 0o600)
        with stopped(default.process.pid):
            assert os.readlink(other.view(here / "sent")) == "target"
        assert names(other.view(here)) == ["open", "sent"]


def test_a_stopped_holder_is_waited_out_and_knows_it(default, other):
    here = default.delegated()
    assert not (here / "new").exists()
    recalled = default.counter("leases recalled")
    with stopped(default.process.pid):
        other.view(here / "new").mkdir()
    assert (here / "new").is_dir()
    eventually(lambda: default.counter("leases recalled") > recalled)


def test_an_acknowledged_name_is_at_the_replicas(default, other):
    here = default.delegated()
    with (here / "a").open("x"):
        assert names(other.view(here)) == ["a"]
        os.link(here / "a", here / "b")
        (here / "a").rename(here / "c")
        with stopped(default.process.pid):
            assert names(other.view(here)) == ["b", "c"]


def rights_of(path):
    found = path.stat()
    acl = None
    with contextlib.suppress(OSError):
        acl = os.getxattr(path, ACCESS)
    return found.st_mode, found.st_uid, found.st_gid, acl


RESTRICTIONS = {
    "chmod": lambda fd: os.fchmod(fd, 0o600),
    "chown": lambda fd: os.fchown(fd, 7, -1),
    "chgrp": lambda fd: os.fchown(fd, -1, 8),
    "plain acl": lambda fd: os.setxattr(fd, ACCESS, encode("u::rw g:: o::")),
    "acl": lambda fd: os.setxattr(fd, ACCESS, encode("u::rw u:9: g::r m::r o::r")),
}


@pytest.mark.parametrize("data", [b"", b"secret"], ids=["empty", "dirty"])
@pytest.mark.parametrize("change", RESTRICTIONS)
def test_a_restriction_holds_when_the_call_returns(holder, replicas, change, data):
    """If it stayed queued, a conflict could drop it and keep the secret that is written next."""
    path = holder.delegated() / "f"
    with path.open("xb", buffering=0) as file:
        os.fsync(file.fileno())
        before = rights_of(replicas.view(path))
        file.write(data)
        RESTRICTIONS[change](file.fileno())
        assert rights_of(replicas.view(path)) == rights_of(path) != before


@pytest.mark.parametrize(
    "change", [lambda path: path.chmod(0o700), lambda path: path.chmod(0o1777)], ids=["private", "sticky"]
)
def test_a_restriction_of_a_directory_holds_when_the_call_returns(write_back_mount, replicas, change):
    here = write_back_mount.delegated()
    change(here)
    assert mode_of(replicas.view(here)) == mode_of(here) != 0o777


def test_a_restriction_behind_an_overtaken_change_holds(write_back_mount, other):
    path = write_back_mount.delegated() / "f"
    moved = path.with_name("moved")
    with path.open("xb", buffering=0) as file:
        os.fsync(file.fileno())
        os.utime(file.fileno())
        with stopped(write_back_mount.process.pid):
            other.view(path).rename(other.view(moved))
        os.fchmod(file.fileno(), 0o600)
        assert mode_of(other.view(moved)) == 0o600
    with refused(errno.EIO):  # for the times
        fsync(moved)


def test_writeback_queues_what_cannot_leak(write_back_mount):
    """A file does not come to exist without the rights that are merged into its creation."""
    path = write_back_mount.delegated() / "f"
    with path.open("xb", buffering=0) as file:
        os.fchown(file.fileno(), 7, 8)
        os.fchmod(file.fileno(), 0o600)
        assert write_back_mount.unsent() == 1
        os.fsync(file.fileno())
        os.fchmod(file.fileno(), 0o644)
        assert write_back_mount.unsent() == 1


@pytest.mark.parametrize(("mode", "data"), [(0o644, b"12345"), (0o600, b"")], ids=["shared", "empty"])
def test_by_default_times_hold_when_the_call_returns(default, replicas, mode, data):
    path = default.delegated() / "f"
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, mode), "wb", buffering=0) as file:
        file.write(data)
        os.utime(file.fileno(), ns=(1, TIME_NS))
        seen = replicas.view(path).stat()
        assert (seen.st_size, seen.st_atime_ns, seen.st_mtime_ns) == (len(data), 1, TIME_NS)
    assert not default.journal.exists()


@pytest.mark.parametrize("end", [lambda file: file.close(), lambda file: os.fchmod(file.fileno(), 0o640)])
def test_the_times_of_a_new_private_file_travel_with_its_size(default, replicas, end):
    """These are tar's calls.  A SETATTR for each would cost two more round trips."""
    here = default.delegated()

    def waits():
        path = here / str(len(names(here)))
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
            file.write(b"12345")
            os.utime(file.fileno(), ns=(1, TIME_NS))
            os.fchown(file.fileno(), os.getuid(), os.getgid())
            shown = os.fstat(file.fileno())
            size = replicas.view(path).stat().st_size
            end(file)
            for seen in (shown, replicas.view(path).stat()):
                assert (seen.st_size, seen.st_atime_ns, seen.st_mtime_ns) == (5, 1, TIME_NS)
        return size == 0

    eventually(waits)
    assert not default.journal.exists()


@pytest.mark.parametrize(("mode", "uid"), [(0o600, 7), (0o644, 0), (0o4700, 0)], ids=["owner", "shared", "set-id"])
def test_other_chowns_are_sent(default, replicas, mode, uid):
    path = default.delegated() / "f"
    path.touch(mode)
    before = replicas.view(path).stat()
    os.chown(path, uid, 0)
    after = replicas.view(path).stat()
    assert (after.st_uid, stat.S_IMODE(after.st_mode), after.st_ctime_ns > before.st_ctime_ns) == (
        uid,
        mode & 0o777,
        True,
    )


def test_queued_changes_leave_by_themselves(site, replicas):
    mount = site.mount("writeback")
    path = mount.delegated() / "f"
    with path.open("x") as file:
        before = mount.journal.read_bytes()
        os.fchmod(file.fileno(), 0o666)
        assert mount.journal.read_bytes() != before
        eventually(lambda: replicas.view(path).exists() and mode_of(replicas.view(path)) == 0o666)
    mount.kill()


def test_copies_keep_users_apart(holder, other):
    here = holder.delegated()
    here.chmod(0o1777)

    def first():
        (here / "private").mkdir(0o700)
        (here / "private" / "f").write_text("secret")

    def second():
        (here / "own").mkdir()
        with refused(errno.EACCES):
            (here / "private" / "f").read_text()
        with refused(errno.EPERM):
            (here / "private").rename(here / "stolen")
        (here / "own").rename(here / "mine")

    as_user(1001, first)
    as_user(1002, second)
    owners = {path.name: path.stat().st_uid for path in other.view(here).rglob("*")}
    assert owners == {"private": 1001, "f": 1001, "mine": 1002}


# ---- async


def test_changes_are_acknowledged_before_they_are_sent(write_back_mount, other, replicas):
    here = write_back_mount.delegated()
    (here / "f").write_text("closed")
    (here / "d").mkdir()
    (here / "s").symlink_to("f")
    os.mkfifo(here / "p")
    os.link(here / "f", here / "l")
    (here / "f").rename(here / "p")
    (here / "l").unlink()
    (here / "d").rmdir()
    assert names(here) == ["p", "s"]
    assert names(replicas.view(here)) == []
    assert names(other.view(here)) == ["p", "s"]
    assert other.view(here / "p").stat().st_ctime_ns == (here / "p").stat().st_ctime_ns


def test_changes_arrive_in_their_order(write_back_mount, replicas):
    first = write_back_mount.delegated()
    second = write_back_mount.delegated()
    gathered = write_back_mount.counter("updates gathered")
    total = 40

    def make():
        for number in range(total):
            (first / f"{number:02}").symlink_to("x")
            (second / f"{number:02}").symlink_to("x")
        fsync(first)

    def has_all():
        later = names(replicas.view(second))
        earlier = names(replicas.view(first))
        assert earlier == [f"{number:02}" for number in range(len(earlier))]
        assert later == earlier[: len(later)]
        return len(later) == total

    assert at_once([make, partial(eventually, has_all)]) == [None, True]
    eventually(lambda: write_back_mount.counter("updates gathered") >= gathered + total)


@pytest.mark.parametrize("how", ["file", "directory", "sync", "umount"])
def test_after_fsync_or_umount_the_replicas_have_everything(write_back_mount, replicas, how):
    unrelated = write_back_mount.delegated() / "f"
    unrelated.touch()
    path = write_back_mount.delegated() / "f"
    path.write_text("12345")
    assert write_back_mount.unsent()
    if how == "umount":
        write_back_mount.umount()
        assert not write_back_mount.journal.exists()
    elif how == "sync":
        subprocess.run(["sync", "--file-system", write_back_mount.path], check=True)
        assert write_back_mount.unsent()
        subprocess.run(["sync", write_back_mount.path], check=True)
    else:
        fsync(unrelated if how == "file" else unrelated.parent)
    assert replicas.view(path).stat().st_size == 5


def test_another_mount_comes_after_all_that_was_acknowledged(write_back_mount, other):
    here = write_back_mount.delegated()
    (here / "lock").touch(exist_ok=False)
    assert write_back_mount.unsent()
    with refused(errno.EEXIST):
        other.view(here / "lock").touch(exist_ok=False)
    other.view(here / "lock").unlink()
    assert names(here) == []


# ---- many clients

RACES = {
    "create": [lambda d: (d / "new").touch(exist_ok=False)] * 2,
    "xattr": [lambda d: os.setxattr(d / "f", "user.a", b"", os.XATTR_CREATE)] * 2,
    "rename or remove": [lambda d: os.rename(d / "f", d / "g"), lambda d: (d / "f").unlink()],
    "fill or remove": [lambda d: (d / "a" / "new").mkdir(), lambda d: (d / "a").rmdir()],
    "cycle": [lambda d: os.rename(d / "a", d / "b" / "a"), lambda d: os.rename(d / "b", d / "a" / "b")],
}


@pytest.mark.parametrize("race", RACES)
def test_a_race_with_a_holder_has_one_winner(holder, other, race):
    here = holder.delegated()
    (here / "f").touch()
    (here / "a").mkdir()
    (here / "b").mkdir()
    ours, theirs = RACES[race]
    assert at_once([partial(ours, here), partial(theirs, other.view(here))]).count(None) == 1
    assert names(here) == names(other.view(here))
    assert list(other.view(here).rglob("b"))


def test_a_listing_that_began_on_a_copy_goes_on_at_the_replicas(write_back_mount, other):
    here = write_back_mount.delegated()
    made = [f"{number:03}".ljust(200, "-") for number in range(300)]
    for name in made:
        os.mkfifo(here / name)
        if name == made[-6]:  # one chain is left, which even a busy machine sends before the other mount goes ahead
            fsync(here)
    (here / made[1]).rename(here / "renamed")
    assert write_back_mount.unsent()
    with os.scandir(here) as entries:
        first = next(entries).name
        other.view(here / "new").mkdir()
        other.view(here / first).unlink()
        rest = [entry.name for entry in entries]
    assert rest == os.listdir(other.view(here)) == ["renamed", *made[2:], "new"]


def test_all_mounts_see_the_same_growing_times(holder, other):
    path = holder.delegated() / "f"
    path.write_text("text")
    written = path.stat().st_mtime_ns
    ctimes = []
    for where in (path, path, path, other.view(path), path):
        where.chmod(0o600 + len(ctimes))
        ctimes.append(where.stat().st_ctime_ns)
        seen = other.view(path).stat()
        assert (seen.st_mtime_ns, seen.st_ctime_ns) == (written, ctimes[-1])
    assert ctimes == sorted(set(ctimes))


def test_a_write_that_is_reported_late_keeps_its_mtime_and_not_its_ctime(site, default, other, monkeypatch):
    monkeypatch.setenv(AGO_MAX, "1")
    for mount, is_late in ((site.mount("nodeleg", lingers=True), True), (other, False)):
        with (mount.path / mount.client / "late").open("wb", buffering=0) as file:
            file.write(b"text")
            written = os.fstat(file.fileno()).st_mtime_ns
            eventually(lambda written=written: WALL.now() > written + 20_000_000)
        seen = default.view(mount.path / mount.client / "late").stat()
        assert (seen.st_mtime_ns, seen.st_ctime_ns > written) == (written, is_late)


def test_only_nocto_believes_that_a_name_is_still_missing(site, default, other):
    believer = site.mount("nocto,attr_timeout=3600,entry_timeout=3600")
    path = other.path / other.client / "new"
    assert [mount.view(path).exists() for mount in (default, believer)] == [False, False]
    path.touch()
    assert [mount.view(path).exists() for mount in (default, believer)] == [True, False]


def test_a_killed_holder_knows_of_no_missing_names_when_it_is_back(default, other):
    here = default.delegated()
    assert not (here / "new").exists()
    with (here / "written").open("xb", buffering=0) as file, contextlib.suppress(OSError):
        file.write(b"past the pages")
        default.kill()
        file.close()
    other.view(here / "new").mkdir()
    default.start()
    assert (here / "new").is_dir()
    assert (here / "written").read_bytes() == b"past the pages"
