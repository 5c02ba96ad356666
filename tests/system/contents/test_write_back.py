"""Replicated contents under ``-o writeback``, between a real mount that holds its queue back and another."""

import errno
import fcntl
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest

from qunfs.client.delegation.holder import TAKE_AFTER
from qunfs.client.vfs.journal import JournalFile
from qunfs.server.blocks.supervisor import block_pid
from tests.support.block_liars import lying
from tests.support.file_io import READERS, change
from tests.support.nfs_cluster import Server
from tests.support.programs import eventually, stopped
from tests.support.replicated_cluster import opened
from tests.support.syscalls import refused
from tests.support.write_back_cluster import ASKING, fsync, running_site

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def site():
    with running_site(clients=4, b=0, contents="replicated") as made:
        yield made


@pytest.fixture(scope="module")
def holder(site):
    return site.mount("writeback,cache_mb=0", lingers=True)


@pytest.fixture(scope="module")
def other(site):
    return site.mount(ASKING)


@pytest.fixture(scope="module")
def replicas(site):
    return site.observer()


@pytest.fixture(scope="module")
def plain(site):
    return site.mount(lingers=True)


@pytest.fixture
def here(holder):
    """A delegated directory with a file that the replicas know."""
    made = holder.delegated()
    (made / "conf").write_text("old")
    fsync(made)
    return made


def without_blocks(site):
    return stopped(block_pid(site.cluster, 0))


def carried(mount):
    return JournalFile(mount.contents).backlog().carried


def replace_conf(here):
    text = os.urandom(5000).hex()
    (here / "tmp").write_text(text)
    (here / "tmp").rename(here / "conf")
    return text


def test_close_waits_for_no_server_and_fsync_for_all(site, holder, other, replicas, here):
    with ThreadPoolExecutor(1) as threads:
        with without_blocks(site):
            text = replace_conf(here)
            assert (here / "conf").read_text() == text
            syncing = threads.submit(fsync, here / "conf")
            eventually((replicas.view(here) / "tmp").exists)  # what came before the commit has left
            assert (replicas.view(here) / "tmp").stat().st_size == 0
            assert (replicas.view(here) / "conf").stat().st_size == len("old")
            assert not syncing.done()
        syncing.result()
    assert not holder.unsent()
    assert (other.view(here) / "conf").read_text() == text


def test_random_work_is_like_an_array_of_bytes_here_and_elsewhere(holder, other, here):
    dice = random.Random(1)
    model = bytearray(b"old")
    path = here / "conf"
    queued = 0
    for turn in range(30):
        with opened(path) as fd:
            for _ in range(dice.randrange(4)):
                change(fd, model, dice)
        queued += carried(holder)
        with opened(other.view(path) if turn % 10 == 9 else path) as fd:
            is_right = dice.choice(READERS)(fd, len(model)) == model
        assert is_right, turn
    assert queued


@pytest.mark.full
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be two users")
@pytest.mark.parametrize(("locker", "is_queued"), [(0, False), (1000, True)])
def test_a_lock_ends_write_back_only_for_its_own_user(holder, here, locker, is_queued):
    (here / "pid").touch()
    with opened(here, os.O_RDONLY) as directory:
        os.seteuid(locker)
        try:
            fd = os.open("pid", os.O_RDONLY, dir_fd=directory)
        finally:
            os.seteuid(0)
    with open(fd, "rb") as pid:
        fcntl.flock(pid, fcntl.LOCK_EX)
        replace_conf(here)
        assert bool(carried(holder)) == is_queued


def test_unmounting_stores_what_was_closed(holder, other, here):
    text = replace_conf(here)
    holder.umount()
    assert (other.view(here) / "conf").read_text() == text


@pytest.mark.parametrize("successor", ["mount", "nfs"])
def test_the_next_user_of_the_folder_stores_the_blocks_of_a_killed_one(site, holder, other, here, successor, tmp_path):
    with without_blocks(site):
        (here / "first").write_bytes(os.urandom(100))  # its blocks wait in the socket, and all later ones in the mount
        text = replace_conf(here)
        holder.kill()
    assert carried(holder) > len(text)
    assert text[:32].encode() not in holder.journal.read_bytes()
    assert (other.view(here) / "conf").read_text() == "old"
    if successor == "mount":
        holder.start()
    else:
        server = Server(site.cluster.directory, holder.client, tmp_path / "log")
        try:
            server.port()
        finally:
            server.kill()
    assert (other.view(here) / "conf").read_text() == text


def test_a_commit_that_another_has_overtaken_replaces_no_file(holder, other, here):
    (here / "tmp").touch()
    fsync(here)
    with opened(here / "tmp") as fd:
        os.write(fd, b"mine and more")
        os.close(os.dup(fd))
        (here / "tmp").rename(here / "conf")
        with stopped(holder.process.pid):
            (other.view(here) / "tmp").write_text("theirs")
        with refused(errno.EIO):
            fsync(here)
        assert os.pread(fd, 100, 0) == b"theirs"
        with refused(errno.EIO):
            os.fsync(fd)
    assert [(other.view(here) / name).read_text() for name in ("tmp", "conf")] == ["theirs", "old"]


def append(path, *texts):
    for text in texts:
        with path.open("a") as file:
            file.write(text)


def test_appends_and_removals_wait_for_no_server(site, holder, other, here):
    with without_blocks(site):
        append(here / "conf", " one", " two")
        append(here / "gone", "one", "two")
        (here / "gone").unlink()
        assert (here / "conf").stat().st_size == len("old one two")
    assert (here / "conf").read_text() == (other.view(here) / "conf").read_text() == "old one two"


@pytest.mark.parametrize("how", ["stopped", "killed"])
def test_appends_that_another_has_overtaken_arrive_behind_its(holder, other, here, how):
    append(here / "conf", " one", " two")
    assert carried(holder)
    assert b" one" not in holder.journal.read_bytes()
    with stopped(holder.process.pid):
        append(other.view(here) / "conf", " theirs")
    if how == "killed":
        holder.kill()
        holder.start()
    append(here / "conf", " three")
    fsync(here / "conf")
    assert (here / "conf").read_text() == (other.view(here) / "conf").read_text() == "old theirs one two three"


def test_no_reader_finds_an_append_where_it_does_not_stay(holder, other, here):
    with ThreadPoolExecutor(1) as threads:
        append(here / "conf", " one")
        with (here / "conf").open("rb", 0) as follower:
            assert carried(holder)
            with stopped(holder.process.pid):
                append(other.view(here) / "conf", " theirs")
                reading = threads.submit(follower.read, 7)
            assert reading.result() + follower.read() == b"old theirs one"


def test_a_reader_that_comes_during_the_commit_finds_no_misplaced_append(site, holder, other, here):
    path = here / "log"
    old = os.urandom(50_000).hex()
    path.write_text(old)
    fsync(path)
    holder.kill()  # so that the commit has to fetch the old block
    holder.delegated()
    for _ in range(2 * TAKE_AFTER):
        os.utime(path)
    with ThreadPoolExecutor(2) as threads, path.open("ab", 0) as writer:
        writer.write(b" one")
        with without_blocks(site):
            closing = threads.submit(os.close, os.dup(writer.fileno()))
            time.sleep(0.3)
            reading = threads.submit(path.read_text)
            time.sleep(0.3)
        assert (closing.result(), reading.result()) == (None, old + " one")
        assert other.view(path).stat().st_size == len(old + " one")


def test_a_reader_finds_no_misplaced_append_after_a_failed_close(site, holder, other, here):
    path = here / "conf"
    with ExitStack() as stack:
        with ExitStack() as while_full:
            with stopped(holder.process.pid):  # A mount that had heard of the full server would fail the write already.
                liar = while_full.enter_context(lying(site.cluster, 0, "full"))
                os.kill(liar, signal.SIGSTOP)
            follower = stack.enter_context(path.open("rb", 0))
            writer = while_full.enter_context(path.open("ab", 0))
            writer.write(b" one")
            os.kill(liar, signal.SIGCONT)
            with refused(errno.ENOSPC):
                writer.close()
            time.sleep(0.3)  # for the release
        (other.path / "probe").write_text("the honest server is back")
        assert follower.read(7) == other.view(path).read_bytes() == b"old one"


def test_an_append_whose_blocks_are_refused_fails_the_next_fsync(site, holder, other, here):
    os.kill(block_pid(site.cluster, 0), signal.SIGSTOP)
    append(here / "conf", " never stored")
    with lying(site.cluster, 0, "full"), refused(errno.EIO):
        fsync(here)
    assert (here / "conf").read_text() == (other.view(here) / "conf").read_text() == "old"


def test_nothing_is_queued_under_a_lock(holder, replicas, here):
    with opened(here / "conf") as fd:
        fcntl.flock(fd, fcntl.LOCK_EX)
        (here / "guarded").write_text("new")
        assert (replicas.view(here) / "guarded").read_text() == "new"
    (here / "free").write_text("new")
    assert carried(holder)


def test_by_default_no_commit_is_queued(plain, other):
    path = plain.delegated() / "unpacked"
    with path.open("wb", 0) as file:
        os.fchmod(file.fileno(), 0o600)
        assert other.view(path).stat().st_mode & 0o777 == 0o600
        file.write(b"text")
        os.utime(file.fileno(), (5, 6))
        os.fchmod(file.fileno(), 0o640)
        found = other.view(path).stat()
        assert (other.view(path).read_text(), found.st_mtime, found.st_mode & 0o777) == ("text", 6, 0o640)
    assert not plain.journal.exists()


def test_a_restriction_is_not_queued_with_a_commit(replicas, here):
    with (here / "new").open("wb", 0) as file:
        file.write(b"text")
        os.fchmod(file.fileno(), 0o600)
        assert replicas.view(here / "new").stat().st_mode & 0o777 == 0o600


def test_no_mount_renames_a_file_whose_blocks_were_refused(site, holder, other, here):
    os.kill(block_pid(site.cluster, 0), signal.SIGSTOP)
    (here / "tmp").write_text("new, and never stored")
    with lying(site.cluster, 0, "full"), refused(errno.EIO):
        fsync(here)
    assert (here / "tmp").read_text() == ""
    (here / "later").touch()
    fsync(here)
    (other.view(here) / "later").unlink()  # by then the note is there
    for view in (other.view(here), here):
        with pytest.raises(OSError, match=r"No space|Input/output"):
            (view / "tmp").rename(view / "conf")
        assert (view / "conf").read_text() == "old"


def test_queued_commits_count_holes(other, here):
    with (here / "sparse").open("wb") as file:
        file.seek(8 << 20)
        file.write(b"end")
    assert other.view(here / "sparse").stat().st_blocks * 512 == 256 << 10


@pytest.mark.full
@pytest.mark.parametrize(
    "call",
    [
        lambda fd: os.fchmod(fd, 0o600),
        lambda fd: os.fchown(fd, 7, 8),
        lambda fd: os.setxattr(fd, "user.note", b"x"),
    ],
    ids=["chmod", "chown", "xattr"],
)
def test_by_default_a_change_waits_for_the_replicas_while_another_thread_closes_the_file(site, plain, call):
    with (plain.delegated() / "f").open("xb", buffering=0) as file, ThreadPoolExecutor() as threads:
        file.write(b"secret")
        with site.without_quorum():
            closing = threads.submit(os.close, os.dup(file.fileno()))
            wait([closing], timeout=0.2)
            changing = threads.submit(call, file.fileno())
            assert not wait([closing, changing], timeout=0.5).done
        closing.result()
        changing.result()
