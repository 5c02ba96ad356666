"""The contents folder: each object has a file of its own, which goes with it."""

import errno
import os
import stat
from pathlib import Path

import pytest

from qunfs.client.vfs import content_store as contents
from qunfs.client.vfs.content_store import ContentStore, is_marked, mark, unmark, write_all
from qunfs.protocol.model.errors import LocalError
from tests.support.syscalls import refused

OLD = 0x10AB
NEW = 0x20CD


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "c"


@pytest.fixture
def store(folder):
    made = ContentStore(folder)
    yield made
    made.close()


def spares(folder: Path) -> list[str]:
    return sorted(os.listdir(folder / "spare"))


def path_of(folder: Path, obj: int) -> Path:
    return folder / "data" / f"{obj & 0xFF:02x}" / f"{obj:016x}"


def write(store: ContentStore, obj: int, data: bytes) -> int:
    """Contents for an object; their inode."""
    fd = store.create(obj)
    os.write(fd, data)
    inode = os.fstat(fd).st_ino
    os.close(fd)
    return inode


def test_the_contents_folder(folder):
    store = ContentStore(folder)
    identity = store.identity
    assert len(identity) == 16
    assert store.open(0xABCD) is None
    fd = store.create(0xABCD)
    assert not is_marked(os.fstat(fd))
    mark(fd)
    assert is_marked(os.fstat(fd))
    unmark(fd)
    assert stat.S_IMODE(os.fstat(fd).st_mode) == 0o600
    os.write(fd, b"x")
    os.close(fd)
    assert (folder / "data/cd/000000000000abcd").read_bytes() == b"x"
    with pytest.raises(LocalError, match="in use by another mount"):
        ContentStore(folder)
    store.close()
    store = ContentStore(folder)
    assert store.identity == identity
    store.discard(0xABCD)
    store.discard(0xABCD)
    assert store.open(0xABCD) is None
    store.close()


def test_a_contents_folder_that_cannot_be(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(LocalError, match="cannot be used"):
        ContentStore(tmp_path / "file")


def test_creation_takes_what_is_there(store, folder):
    write(store, OLD, b"old")
    write(store, NEW, b"kept")
    store.discard(OLD)
    fd = store.create(NEW)
    assert os.read(fd, 10) == b"kept"
    os.close(fd)
    assert spares(folder) == []


def test_a_discarded_file_never_serves_another_object(store, folder):
    write(store, OLD, b"secret" * 10_000)
    with path_of(folder, OLD).open("rb") as old:
        store.discard(OLD)
        assert store.open(OLD) is None
        write(store, NEW, b"new")
        assert os.fstat(old.fileno()).st_nlink == 0
    assert path_of(folder, NEW).read_bytes() == b"new"
    assert spares(folder) == []


def test_what_an_earlier_mount_has_set_aside_is_removed_at_the_start(folder):
    ContentStore(folder).close()
    for name in ("0", "removed-3", "notes"):
        (folder / "spare" / name).write_text("stray")
    (folder / "spare/folder").mkdir()
    again = ContentStore(folder)
    assert spares(folder) == ["folder"]
    again.close()


def test_a_file_that_is_open_stays_what_it_is(store, folder):
    write(store, OLD, b"still here")
    fd = store.open(OLD)
    store.detach(OLD)
    assert store.open(OLD) is None
    assert spares(folder) == []
    assert write(store, NEW, b"new") != os.fstat(fd).st_ino
    assert os.pread(fd, 100, 0) == b"still here"
    os.close(fd)


@pytest.mark.parametrize("spoil", ["mark", "second name"])
def test_a_file_that_is_not_like_others_is_unlinked(store, folder, tmp_path, spoil):
    write(store, OLD, b"of a backup too")
    if spoil == "mark":
        path_of(folder, OLD).chmod(0o1600)
    else:
        os.link(path_of(folder, OLD), tmp_path / "backup")
    store.discard(OLD)
    assert store.open(OLD) is None
    assert spares(folder) == []
    assert spoil == "mark" or (tmp_path / "backup").read_bytes() == b"of a backup too"


def failing(code):
    def fail(*_arguments, **_options):
        raise OSError(code, os.strerror(code))

    return fail


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EXDEV, errno.EIO, errno.EDQUOT])
def test_a_file_that_cannot_be_set_aside_is_removed(store, folder, monkeypatch, code):
    write(store, OLD, b"old")
    with monkeypatch.context() as patches:
        patches.setattr(contents.os, "rename", failing(code))
        store.discard(OLD)
    assert store.open(OLD) is None
    assert spares(folder) == []
    write(store, NEW, b"new")
    assert path_of(folder, NEW).read_bytes() == b"new"


def test_without_descriptors_files_can_still_be_removed(store, monkeypatch):
    write(store, OLD, b"old")
    with monkeypatch.context() as patches:
        patches.setattr(contents.os, "open", failing(errno.EMFILE))
        store.discard(OLD)
        with refused(errno.EMFILE):
            store.create(NEW)
    assert store.open(OLD) is None


def test_a_quota_that_ends_in_the_middle_of_a_write_leaves_the_size_alone(store, monkeypatch):
    fd = store.create(OLD)
    write_all(fd, b"before", 0)
    pwrite = os.pwrite

    def limited(fd, data, offset):
        if offset >= 8:
            raise OSError(errno.EDQUOT, "over quota")
        return pwrite(fd, data[: 8 - offset], offset)

    monkeypatch.setattr(os, "pwrite", limited)
    with pytest.raises(OSError, match="over quota"):
        write_all(fd, b"and more", 6)
    assert os.pread(fd, 100, 0) == b"before"
    with pytest.raises(OSError, match="over quota"):
        write_all(fd, b"behind a hole", 7)
    assert os.pread(fd, 100, 0) == b"before"
    os.close(fd)
