"""Root uses the contents folder of another user's cluster."""

import os
from contextlib import closing

import pytest

from qunfs import cluster
from qunfs.base.paths import OwnerRights
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.journal import JournalFile
from qunfs.client.vfs.store_ownership import open_folder
from qunfs.client.vfs.write_errors import leave_refused
from qunfs.protocol.model.errors import LocalError

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]

ANN = (1234, 5678)
OBJ = 0x10AB


@pytest.fixture
def anns(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    for path in (made.directory, *made.directory.rglob("*")):
        os.chown(path, *ANN)
    return made


@pytest.fixture
def folder(anns):
    return anns.contents_directory("client-1")


def owners(top):
    return {(path.lstat().st_uid, path.lstat().st_gid) for path in (top, *top.rglob("*"))}


def test_all_that_root_stores_is_the_users(anns, folder, tmp_path):
    with closing(open_folder(anns, folder)) as store:
        store.create(OBJ).close()
        store.cuts.note(0, is_running=False)
        (folder / "journal.new").touch(0o600)
        assert JournalFile(store.pinned).close([b"record"])
        leave_refused(store.pinned, 1)
    assert owners(anns.directory) == {ANN}
    (tmp_path / "later").touch()
    assert owners(tmp_path / "later") == {(0, 0)}


def test_a_folder_in_a_directory_of_roots_stays_roots(anns, tmp_path):
    open_folder(anns, tmp_path / "own/folder").close()
    assert owners(tmp_path / "own") == {(0, 0)}


@pytest.mark.parametrize("link", ["data", "data/ab", f"data/ab/{OBJ:016x}.q", "store"])
def test_the_users_links_lead_root_nowhere_else(anns, folder, tmp_path, link):
    private = tmp_path / "private"
    private.mkdir(0o755)
    (folder / link).parent.mkdir(parents=True)
    (folder / link).symlink_to(private if link in ("data", "data/ab") else private / "file")
    for path in (folder, *folder.rglob("*")):
        os.lchown(path, *ANN)
    with pytest.raises((OSError, LocalError)), closing(open_folder(anns, folder)) as store:
        store.create(OBJ)
    assert (os.listdir(private), owners(private)) == ([], {(0, 0)})


def test_root_can_still_use_what_an_earlier_release_left_to_it(anns, folder, caplog):
    open_folder(anns, folder).close()
    (folder / "data/ab").mkdir(0o700)
    with closing(open_folder(anns, folder)) as store:
        store.create(OBJ).close()
    assert f"chown -R {ANN[0]} {folder}" in caplog.text


def test_the_user_is_told_how_to_get_roots_files_back(anns, folder, monkeypatch):
    with closing(open_folder(anns, folder)) as store:
        store.create(OBJ).close()
        (folder / "journal").touch(0o600)
        for path in (folder / "store", *folder.glob("data/*/*")):
            os.chown(path, 0, 0)
        as_ann = OwnerRights(folder)
        monkeypatch.setattr(os, "geteuid", lambda: ANN[0])
        for attempt in (lambda: store.open(OBJ), JournalFile(store.pinned).backlog, lambda: ContentStore(store.pinned)):
            with pytest.raises((OSError, LocalError), match=f"chown -R {ANN[0]} "), as_ann:
                attempt()
