"""The contents folder: each object has a file of its own, which goes with it."""

import errno
import os
import stat
from pathlib import Path

import pytest

from qunfs.client.vfs import content_store as contents
from qunfs.client.vfs.content_store import ContentStore
from qunfs.protocol.model.errors import LocalError
from tests.support.content_files import bytes_in, content_file, plant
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


def write(store: ContentStore, obj: int, data: bytes) -> int:
    """Contents for an object; their inode."""
    return plant(store, obj, data).stat().st_ino


def test_the_contents_folder(folder):
    store = ContentStore(folder)
    identity = store.identity
    assert len(identity) == 16
    assert store.open(0xABCD) is None
    assert stat.S_IMODE(plant(store, 0xABCD, b"x").stat().st_mode) == 0o600
    assert list(store.objects()) == [0xABCD]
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


def test_creation_shows_no_bytes_that_were_there(store, folder):
    write(store, NEW, b"stale")
    store.create(NEW).close()
    assert content_file(folder, NEW).read_bytes() == b""


def test_a_discarded_file_never_serves_another_object(store, folder):
    write(store, OLD, b"secret" * 10_000)
    with content_file(folder, OLD).open("rb") as old:
        store.discard(OLD)
        assert store.open(OLD) is None
        write(store, NEW, b"new")
        assert os.fstat(old.fileno()).st_nlink == 0
    assert bytes_in(content_file(folder, NEW)) == b"new"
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
    old = store.open(OLD)
    store.detach(OLD)
    assert store.open(OLD) is None
    assert spares(folder) == []
    assert write(store, NEW, b"new") != os.fstat(old.fd).st_ino
    assert old.read(0, 100) == b"still here"
    old.close()


def test_a_discarded_file_stays_whole_in_a_backup_of_hard_links(store, folder, tmp_path):
    write(store, OLD, b"of a backup too")
    os.link(content_file(folder, OLD), tmp_path / "backup")
    store.discard(OLD)
    assert store.open(OLD) is None
    assert spares(folder) == []
    assert bytes_in(tmp_path / "backup") == b"of a backup too"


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
    assert bytes_in(content_file(folder, NEW)) == b"new"


def test_without_descriptors_files_can_still_be_removed(store, monkeypatch):
    write(store, OLD, b"old")
    with monkeypatch.context() as patches:
        patches.setattr(contents.os, "open", failing(errno.EMFILE))
        store.discard(OLD)
        with refused(errno.EMFILE):
            store.create(NEW)
    assert store.open(OLD) is None
