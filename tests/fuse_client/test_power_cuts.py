"""Real mounts with their contents on a file system in a file.  A copy of that file is the disk after a power cut."""

import contextlib
import errno
import os
import subprocess

import pytest

from tests.support.disks import FILE_SYSTEMS, fill, format_image
from tests.support.disks import disk as disk_of
from tests.support.programs import qunfs, said, skip_without_fuse
from tests.support.write_back_cluster import fsync, running_site

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="loop devices need root")]

SYNCED = b"0123456789" * 30_000


class Disk:
    """Its journal is committed only on demand, so that it stands still while it is copied."""

    def __init__(self, base, kind="ext4", size="320M"):
        self._options = FILE_SYSTEMS[kind].options
        self.path = base / "disk"
        self._image = base / "disk.img"
        self._copy = base / "cut.img"
        self.path.mkdir()
        format_image(self._image, kind, size)
        self._mount()

    def _mount(self):
        subprocess.run(["mount", "-o", self._options, self._image, self.path], check=True)

    def sync(self):
        subprocess.run(["sync", "-f", self.path], check=True)

    @contextlib.contextmanager
    def cut(self):
        """The block stops all that uses the disk."""
        subprocess.run(["cp", "--sparse=always", self._image, self._copy], check=True)
        yield
        subprocess.run(["umount", self.path], check=True)
        self._copy.replace(self._image)
        self._mount()

    def close(self):
        subprocess.run(["umount", "-l", self.path], check=True)


def save(path, data):
    path.write_bytes(data)
    fsync(path)


def append(path, data):
    with path.open("ab") as file:
        file.write(data)


def work(here):
    for name in ("log", "conf", "emptied", "rewritten", "shortened"):
        save(here / name, SYNCED)
    os.truncate(here / "shortened", 7)
    append(here / "log", b"one more")
    append(here / "log", b" line\n")
    (here / "rewritten").write_bytes(b"new")
    (here / "draft").write_bytes(b"new")
    (here / "draft").rename(here / "conf")
    (here / "unsynced").write_bytes(b"unsynced")
    os.truncate(here / "emptied", 0)


def check(here):
    assert (here / "log").stat().st_size in (len(SYNCED), len(SYNCED) + 14)
    before = (here / "log").stat().st_size
    append(here / "log", b"after")
    assert (here / "log").read_bytes() == (SYNCED + b"one more line\n")[:before] + b"after"
    assert (here / "conf").read_bytes() == b"new"
    assert (here / "unsynced").read_bytes() in (b"", b"unsynced")
    assert (here / "emptied").read_bytes() == b""
    assert (here / "rewritten").read_bytes() in (SYNCED, b"new", b"")
    assert (here / "shortened").read_bytes() == SYNCED[:7]


@pytest.fixture(scope="module")
def site():
    with running_site(clients=17) as made:
        yield made


@contextlib.contextmanager
def mounted(site, base, options, lingers=False, kind="ext4"):
    with contextlib.closing(Disk(base, kind)) as disk:
        mount = site.mount(options, lingers, contents=disk.path / "contents")
        try:
            yield disk, mount
        finally:
            mount.kill()


@pytest.mark.parametrize("kind", FILE_SYSTEMS)
@pytest.mark.parametrize("options", ["", "writeback"])
def test_with_replicas_elsewhere(site, tmp_path, options, kind):
    with mounted(site, tmp_path, options, kind=kind) as (disk, mount):
        here = mount.delegated()
        work(here)
        fsync(here)
        with disk.cut():
            mount.kill()
        mount.start()
        check(here)
        assert "has lost power" in mount.log.read_text()
        mount.umount()


@pytest.mark.parametrize("kind", FILE_SYSTEMS)
def test_new_files_have_their_own_bytes_or_fewer_and_none_of_removed_ones(site, tmp_path, kind):
    written = {f"new-{number}": b"new %02d\n" % number * 1000 for number in range(30)}
    with mounted(site, tmp_path, "", kind=kind) as (disk, mount):
        here = mount.delegated()
        for number in range(20):
            (here / f"old-{number}").write_bytes(b"secret\n" * 1000)
        fsync(here)
        disk.sync()
        for number in range(20):
            (here / f"old-{number}").unlink()
        os.statvfs(here)  # This waits until their contents are freed.
        for name, data in written.items():
            (here / name).write_bytes(data)
        fsync(here / "new-29")
        with disk.cut():
            mount.kill()
        mount.start()
        assert [name for name, data in written.items() if not data.startswith((here / name).read_bytes())] == []
        assert (here / "new-29").read_bytes() == written["new-29"]
        mount.umount()


def test_a_disk_that_is_set_back_to_a_snapshot_gives_no_old_bytes(site, tmp_path):
    with mounted(site, tmp_path, "") as (disk, mount):
        here = mount.delegated()
        for name in ("changed", "kept"):
            save(here / name, b"balance 100")
        (here / "unsynced").write_bytes(b"new")
        with disk.cut():
            (here / "changed").write_bytes(b"balance 999")
            mount.umount()
        said("fsck", site.cluster.directory, "--contents", mount.contents, code=4)
        mount.start()
        assert (here / "kept").read_bytes() == b"balance 100"
        with contextlib.suppress(OSError):  # The kernel may have saved it before the snapshot.
            assert (here / "unsynced").read_bytes() == b"new"
        with pytest.raises(OSError, check=lambda error: error.errno == errno.EIO):
            (here / "changed").read_bytes()
        mount.umount()


def test_neither_the_journal_nor_a_mark_undoes_attributes(site, tmp_path):
    with mounted(site, tmp_path, "writeback", lingers=True) as (disk, mount):
        file = mount.delegated() / "f"
        save(file, b"old")
        with file.open("r+b", buffering=0) as writing:
            writing.write(b"x")
            file.chmod(0o666)
            assert mount.unsent()
            disk.sync()
        file.chmod(0o600)
        os.utime(file, ns=(1, 2))
        fsync(file.parent)
        with disk.cut():
            mount.kill()
        mount.start()
        assert not mount.unsent()
        assert "sending" not in mount.log.read_text()
        assert file.read_bytes() == b"xld"
        assert (file.stat().st_mode & 0o777, file.stat().st_mtime_ns) == (0o600, 2)


def test_with_replicas_on_the_same_disk(tmp_path):
    skip_without_fuse()
    here = tmp_path / "m"
    here.mkdir()
    with contextlib.ExitStack() as endings:
        disk = endings.enter_context(contextlib.closing(Disk(tmp_path, size="1G")))
        cluster = disk.path / "c"
        said("init", cluster, "-b", "0")
        endings.callback(qunfs, "down", cluster)
        said("up", cluster)
        endings.callback(qunfs, "umount", here)
        said("mount", cluster, here)
        disk.sync()
        work(here)
        with disk.cut():
            said("umount", here)
            said("down", cluster)
        said("up", cluster)
        checked = qunfs("fsck", cluster).stdout  # the contents of the old conf may be left over
        assert "/unsynced has lost its last unsynced bytes" in checked
        assert "file-with" not in checked
        said("mount", cluster, here)
        check(here)


@pytest.mark.parametrize("kind", FILE_SYSTEMS)
@pytest.mark.parametrize("files", [3, 40])
def test_a_write_error_that_another_program_has_seen_still_fails_the_sync(site, tmp_path, kind, files):
    """The disk is thin: while its pool is full, writes to unused blocks fail."""
    with disk_of(tmp_path / "pool", "size=400m") as pool, mounted(site, pool, "", kind=kind) as (disk, mount):
        here = mount.delegated()
        for number in range(files):
            (here / str(number)).write_bytes(b"first")
        fsync(here)
        disk.sync()
        fill(pool / "full")
        for number in range(files):
            append(here / str(number), SYNCED[:30_000])
        assert subprocess.run(["sync", "-f", disk.path], check=False).returncode != 0
        # This takes each file's error too.
        subprocess.run(["sh", "-c", "sync data/*/*"], cwd=mount.contents, check=False)
        (pool / "full").unlink()
        with pytest.raises(OSError, check=lambda error: error.errno in (errno.EIO, errno.ENOSPC, errno.EROFS)):
            fsync(here)
