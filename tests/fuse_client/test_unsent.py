"""A real mount with ``-o writeback`` is killed, stopped or cut off while it has changes that the replicas lack."""

import contextlib
import errno
import os
import shutil
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.content_files import bytes_in, content_file
from tests.support.disks import disk, switch_of
from tests.support.journal_samples import SEALED
from tests.support.programs import eventually, said, stopped
from tests.support.syscalls import refused
from tests.support.write_back_cluster import ASKING, fsync, names, running_site

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def site():
    with running_site(clients=6) as made:
        yield made


@pytest.fixture(scope="module")
def holder(site):
    return site.mount("writeback", lingers=True)


@pytest.fixture(scope="module")
def other(site):
    return site.mount(ASKING)


@pytest.fixture(scope="module")
def replicas(site):
    return site.observer()


def filled(holder, *files):
    """A delegated directory with files that the replicas know."""
    here = holder.delegated()
    for name in files:
        (here / name).write_text(f"old {name}")
    fsync(here)
    return here


def texts(directory):
    return {path.name: path.read_text() for path in directory.iterdir()}


def replace_and_remove(here):
    (here / "cut").write_text("new")
    (here / "draft").write_text("new")
    (here / "draft").rename(here / "replaced")
    (here / "removed").unlink()


def test_a_journal_of_format_1_is_sent_however_old_it_is(holder, other):
    holder.delegated()
    holder.kill()
    holder.journal.write_bytes(SEALED)
    holder.start()
    assert (other.path / "link").stat().st_size == 5
    assert not (other.path / "gone").exists()
    (other.path / "file").unlink()  # its contents are not here


def test_a_killed_mount_loses_nothing_and_leaves_nothing(site, holder, other):
    here = filled(holder, "cut", "replaced", "removed", "linked")
    needless = [holder.contents_of(here / name) for name in ("replaced", "removed")]
    replace_and_remove(here)
    os.link(here / "linked", here / "link")
    (here / "linked").unlink()
    holder.kill()
    assert holder.unsent()
    assert "has not sent" in said("fsck", site.cluster.directory, "--client", holder.client, "--repair")
    holder.start()
    assert names(other.view(here)) == ["cut", "link", "replaced"]
    assert texts(here) == {"cut": "new", "replaced": "new", "link": "old linked"}
    fsync(here)
    assert not any(path.exists() for path in needless)


@pytest.mark.parametrize("is_killed", [False, True])
def test_folded_changes_arrive_as_they_were_shown(holder, replicas, is_killed):
    path = holder.delegated() / "f"
    with path.open("wb", buffering=0) as file:
        file.write(b"12345")
        os.utime(file.fileno(), ns=(1, 2))
        os.fchown(file.fileno(), os.getuid(), os.getgid())
        os.fchmod(file.fileno(), 0o640)
    shown = path.stat()
    assert holder.unsent() == 1
    if is_killed:
        holder.kill()
        holder.start()
    fsync(path.parent)
    found = replicas.view(path).stat()
    assert (found.st_size, found.st_mode, found.st_mtime_ns, found.st_ctime_ns) == (5, 0o100640, 2, shown.st_ctime_ns)


def test_the_user_hears_of_what_a_killed_mount_has_left(site, holder, other):
    (holder.delegated() / "d").mkdir()
    holder.kill(detach=False)
    assert "1 unsent update" in holder.umount(code=1)
    assert "1 unsent update" in said("status", site.cluster.directory)
    as_another = ["--client", other.client, "--contents", holder.contents]
    assert "as the client that used it" in said("mount", site.cluster.directory, holder.path, *as_another, code=1)
    assert holder.unsent() == 1


@pytest.mark.long
def test_umount_without_replicas_says_what_is_unsent(site, holder, other):
    here = holder.delegated()
    (here / "draft").write_text("12345")
    (here / "draft").rename(here / "f")
    with site.without_quorum():
        told = holder.umount(code=1)
    assert "2 unsent updates" in told
    assert str(holder.contents) in told
    assert holder.journal.read_bytes().startswith(b"qunfs mount journal 3 sealed\n")
    holder.start()
    fsync(here)
    assert names(other.view(here)) == ["f"]
    assert texts(here) == {"f": "12345"}


def test_a_restart_of_the_machine_loses_the_rest_and_damages_no_file(holder, other):
    here = filled(holder, "cut", "replaced", "removed", "open")
    replace_and_remove(here)
    with (here / "open").open("r+") as file:
        (here / "open").unlink()
        file.truncate(3)
    holder.kill()
    assert holder.unsent()
    records = holder.journal.read_bytes().partition(b"\n")[2]
    holder.journal.write_bytes(f"qunfs mount journal 1 {uuid.uuid4()}\n".encode() + records)
    holder.start()
    assert "before the machine restarted" in holder.log.read_text()
    assert texts(here) == {"cut": "new", "replaced": "old replaced", "removed": "old removed", "open": "old"}
    assert names(other.view(here)) == names(here)


def test_a_mount_that_is_killed_during_a_truncation_finishes_it(site, holder, other):
    path = filled(holder, "f") / "f"
    obj = path.stat().st_ino
    found = os.open(path, os.O_WRONLY)  # going by the path may need the replicas, for the root is not delegated
    with ThreadPoolExecutor(1) as pool, site.without_quorum():
        pool.submit(os.ftruncate, found, 3)
        try:
            eventually(holder.unsent)
        finally:
            holder.kill()
            with contextlib.suppress(OSError):
                os.close(found)
    assert bytes_in(content_file(holder.contents, obj)) == b"old f"
    holder.start()
    assert path.read_text() == "old"
    assert other.view(path).stat().st_size == 3


@pytest.mark.long
@pytest.mark.parametrize("fate", ["stopped", "killed"])
def test_others_go_ahead_and_both_files_are_kept(holder, other, fate):
    here = filled(holder, "moved")
    there = other.view(here)
    (here / "f").write_text("ours")
    conflict = f"f.conflict-{(here / 'f').stat().st_ino:x}"
    (here / "moved").unlink()
    (here / "later").write_text("later")
    if fate == "killed":
        holder.kill()
    with stopped(holder.process.pid) if fate == "stopped" else contextlib.nullcontext():
        assert holder.unsent()
        with (there / "f").open("x") as file:
            file.write("theirs")
        (there / "moved").rename(there / "saved")
    holder.start()
    with refused(errno.EIO):
        fsync(here)
    fsync(here)
    assert (here / "f").stat().st_ino == (there / "f").stat().st_ino
    assert names(here) == names(there) == ["f", conflict, "later", "saved"]
    assert [(here / name).read_text() for name in (conflict, "later", "saved")] == ["ours", "later", "old moved"]
    assert (there / "f").read_text() == "theirs"
    assert conflict in holder.log.read_text()


@pytest.mark.long
def test_the_journal_does_not_undo_what_another_mount_has_set_since(holder, other):
    here = filled(holder, "contested", "alone")
    for name in ("contested", "alone"):
        os.setxattr(here / name, "user.a", b"old")
    for name in ("contested", "alone"):
        (here / name).chmod(0o666)
    holder.kill()
    assert holder.unsent() == 4
    other.view(here / "contested").chmod(0o600)
    os.setxattr(other.view(here / "contested"), "user.a", b"new")
    holder.start()
    with refused(errno.EIO):
        fsync(here)
    found = [
        (path.stat().st_mode & 0o777, os.getxattr(path, "user.a")) for path in (here / "contested", here / "alone")
    ]
    assert found == [(0o600, b"new"), (0o666, b"old")]


@pytest.mark.long
def test_a_default_mount_sends_the_journal_that_it_finds(holder, replicas):
    here = holder.delegated()
    (here / "f").write_text("text")
    assert holder.unsent()
    holder.kill()
    holder.options = ""
    try:
        holder.start()
        fsync(here)
        assert replicas.view(here / "f").stat().st_size == 4
        holder.umount()
        assert not holder.journal.exists()
    finally:
        holder.options = "writeback"


@pytest.mark.long
def test_umount_says_that_an_update_was_refused(holder, other):
    here = filled(holder, "f")
    (here / "f").unlink()
    with stopped(holder.process.pid):
        other.view(here / "f").rename(other.view(here / "saved"))
    assert "1 acknowledged update failed" in holder.umount(code=1)
    holder.start()
    holder.umount()


def test_what_was_refused_does_not_stay_in_the_caches(site, holder, other):
    here = filled(holder, "linked", "removed")
    selector = holder.delegated()
    with (here / "linked").open() as linked, (here / "removed").open("ab", buffering=0) as removed:
        os.link(here / "linked", selector / "link")
        (here / "removed").unlink()
        assert [os.fstat(file.fileno()).st_nlink for file in (linked, removed)] == [2, 0]
        with stopped(holder.process.pid):
            other.view(selector).rmdir()
            other.view(here / "removed").rename(other.view(here / "saved"))
        with refused(errno.EIO):
            fsync(here)
        assert [(here / name).stat().st_nlink for name in ("linked", "saved")] == [1, 1]
        removed.write(b" and more")
    fsync(here)
    assert other.view(here / "saved").stat().st_size == len("old removed and more")
    eventually(lambda: holder.counter("updates refused") >= 2)
    assert "refused" in said("status", site.cluster.directory)


def test_a_full_contents_disk_stops_no_names(site, other, tmp_path):
    with disk(tmp_path / "small", "size=256k") as small:
        mount = site.mount("writeback", lingers=True, contents=small / "odd, näme\\")
        here = mount.delegated()
        (here / "before").mkdir()
        with refused(errno.ENOSPC):
            (small / "filler").write_bytes(bytes(300_000))
        assert mount.unsent()
        for number in range(20):
            (here / str(number)).symlink_to("x" * 500)
        mount.kill()
        mount.start()
        assert len(names(other.view(here))) == 21
        (small / "filler").unlink()
        (mount.delegated() / "after").mkdir()
        mount.kill(detach=False)
        assert str(mount.contents) in mount.umount(code=1)


@pytest.mark.long
def test_a_contents_disk_that_turns_read_only_keeps_what_is_unsent(site, other, tmp_path):
    image = tmp_path / "image"
    subprocess.run(["mkfs.ext4", "-q", "-F", image, "16m"], check=True)
    with disk(tmp_path / "ext4", "loop,errors=remount-ro", image) as ext4:
        switch = switch_of(image)
        mount = site.mount("writeback", lingers=True, contents=ext4 / "contents")
        here = mount.delegated()
        (here / "d").mkdir()
        fsync(mount.journal)
        switch.write_text("a test\n")
        with refused(errno.EIO):
            fsync(here)
        assert "1 unsent update" in mount.umount(code=1)
        mount.contents = shutil.copytree(mount.contents, tmp_path / "rescued")
    mount.start()
    assert names(other.view(here)) == ["d"]
    mount.kill()


@pytest.mark.parametrize("command", ["fsck", "dump"])
def test_fsck_and_dump_have_the_queue_sent_and_leave_the_lease(site, holder, tmp_path, command):
    here = filled(holder, "sent-before-the-dump")
    leases = eventually(lambda: holder.counter("leases"))
    (here / "unsent-at-the-dump").mkdir()
    assert holder.unsent() == 1
    if command == "fsck":
        said("fsck", site.cluster.directory, "--client", holder.client)
    else:
        said("dump", site.cluster.directory, tmp_path / "dump")
        assert "unsent-at-the-dump" in (tmp_path / "dump").read_text()
    assert not holder.unsent()
    eventually(holder.gathers)
    assert holder.counter("leases") == leases
