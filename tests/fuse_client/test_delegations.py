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
    here.chmod(0o700)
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
    eventually(holder.gathers)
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
        assert default.unsent() == 1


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
    with (here / "a").open("x") as file:
        assert names(other.view(here)) == ["a"]
        os.fchmod(file.fileno(), 0o600)
        assert default.unsent()
        os.link(here / "a", here / "b")
        (here / "a").rename(here / "c")
        with stopped(default.process.pid):
            assert names(other.view(here)) == ["b", "c"]


@pytest.mark.parametrize("end", [lambda file: file.close(), os.fsync], ids=["close", "fsync"])
def test_attributes_of_an_open_file_travel_with_its_size(default, other, end):
    path = default.delegated() / "f"
    with path.open("xb", buffering=0) as file:
        os.fchown(file.fileno(), 7, 8)
        os.fchmod(file.fileno(), 0o640)
        assert default.unsent() == 1  # Owner and mode are folded.
        file.write(b"12345")
        os.utime(file.fileno(), ns=(TIME_NS, TIME_NS))
        assert default.unsent()
        assert other.view(path).stat().st_size == 0
        end(file)
        seen = other.view(path).stat()
    assert (seen.st_size, seen.st_uid, seen.st_gid, seen.st_mode, seen.st_mtime_ns) == (5, 7, 8, 0o100640, TIME_NS)


@pytest.mark.parametrize("before", [lambda fd: None, os.fsync, os.utime], ids=["written", "committed", "queued"])
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda fd: os.fchmod(fd, 0o600), (0o600, 0)),
        (lambda fd: os.fchown(fd, 7, -1), (0o644, 7)),
        (lambda fd: os.setxattr(fd, ACCESS, encode("u::rw g:: o::")), (0o600, 0)),
    ],
    ids=["chmod", "chown", "acl"],
)
def test_new_rights_of_a_file_with_data_hold_when_the_call_returns(default, replicas, change, expected, before):
    path = default.delegated() / "f"
    with path.open("xb", buffering=0) as file:
        file.write(b"secret")
        before(file.fileno())
        change(file.fileno())
        assert not default.unsent()
        assert (mode_of(replicas.view(path)), replicas.view(path).stat().st_uid) == expected


def test_new_rights_travel_with_the_queued_changes_of_their_file(site):
    """These are tar's calls.  A SETATTR of its own would cost a round trip for each file."""
    mount = site.mount(lingers=True)
    with (mount.delegated() / "f").open("xb", buffering=0) as file:
        file.write(b"12345")
        os.utime(file.fileno())
        os.fchmod(file.fileno(), 0o600)
    eventually(lambda: mount.counter("updates folded") == 1)
    mount.kill()


def test_a_chown_that_changes_nothing_travels_with_the_size(default, other):
    path = default.delegated() / "f"
    with path.open("xb", buffering=0) as file:
        file.write(b"12345")
        os.fchown(file.fileno(), os.getuid(), os.getgid())
        assert default.unsent()
    assert other.view(path).stat().st_size == 5


@pytest.mark.parametrize("options", ["", "writeback"])
def test_queued_changes_leave_by_themselves(site, replicas, options):
    mount = site.mount(options)
    path = mount.delegated() / "f"
    with path.open("x") as file:
        before = mount.journal.read_bytes()
        os.fchmod(file.fileno(), 0o604)
        assert mount.journal.read_bytes() != before
        eventually(lambda: replicas.view(path).exists() and mode_of(replicas.view(path)) == 0o604)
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
