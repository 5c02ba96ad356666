"""Files that lose their last name while a program holds them without having them open."""

import errno
import os
import stat
import subprocess
from pathlib import Path

import pytest

from qunfs.client.vfs import files as files_module
from qunfs.client.vfs.content_file import START
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.inodes import Inodes
from qunfs.nfs.types import fattr3, ftype3
from tests.support.held_files import TEXT, check_held
from tests.support.paths import held
from tests.support.programs import eventually
from tests.support.syscalls import refused

pytestmark = pytest.mark.full


def kept_bytes(mount):
    """In the contents folder, or in files that were there and that the mount has open."""
    paths = [path for name in ("data", "spare") for path in (mount.contents / name).rglob("*")]
    links = list(Path(f"/proc/{mount.process.pid}/fd").iterdir()) if mount.process.poll() is None else []
    try:
        # The unlinked files at the top of the folder are its reserve.
        paths += [link for link in links if mount.contents in link.readlink().parents[1:] and not link.stat().st_nlink]
        return sum(status.st_size for status in map(os.stat, paths) if stat.S_ISREG(status.st_mode))
    except FileNotFoundError:
        return kept_bytes(mount)


def test_it_is_usable_until_it_is_let_go(mount):
    for how in ("unlink", "replace", "while open"):
        (mount.path / "f").write_bytes(TEXT)
        check_held(mount.path / "f", how)
        eventually(lambda: not kept_bytes(mount))


def test_a_name_that_another_mount_has_removed_holds_nothing(mounter, namespace):
    here = mounter(namespace, "here", "entry_timeout=1000")
    there = mounter(namespace, "there")
    (here.path / "f").write_bytes(TEXT)
    os.link(here.path / "f", here.path / "g")
    (there.path / "g").unlink()
    (here.path / "f").unlink()
    eventually(lambda: not kept_bytes(here))
    with refused(errno.ENOENT):
        (here.path / "g").read_bytes()


@pytest.mark.skipif(os.geteuid() != 0, reason="only the superuser mounts")
def test_a_bind_mount_keeps_the_old_file(m, tmp_path):
    (m / "conf").write_text("old")
    (m / "new").write_text("new")
    (tmp_path / "conf").touch()
    script = 'mount --bind conf "$0"; mv new conf; cat "$0" conf'
    assert subprocess.check_output(["unshare", "-m", "sh", "-ec", script, tmp_path / "conf"], cwd=m) == b"oldnew"


def test_a_kill_leaks_nothing(mounter, namespace):
    first = mounter(namespace, "a", contents="c")
    (first.path / "f").write_bytes(TEXT)
    with held(first.path / "f", os.O_PATH):
        (first.path / "f").unlink()
        first.process.kill()
        first.wait()
    assert kept_bytes(first) == START + len(TEXT)
    assert not kept_bytes(mounter(namespace, "b", contents="c"))


def test_only_so_many_are_kept(tmp_path, monkeypatch):
    monkeypatch.setattr(files_module, "REMOVED_MAX", 2)
    store = ContentStore(tmp_path)
    files = FileTable(store, Inodes(1.0))
    objects = [2001, 2002, 2003]
    for obj in objects:
        store.create(obj).close()
        files.hold(obj, fattr3(ftype3.NF3REG, 0o644, 0, 0, 0, 0, 0, (0, 0), 1, obj, 0, 0, 0, store.identity, 0))
    assert [store.has(obj) for obj in objects] == [obj in files._held for obj in objects] == [False, True, True]
    store.close()
