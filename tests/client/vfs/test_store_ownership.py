"""A contents folder serves one cluster, until it is handed over."""

import errno
import os
import shutil
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.cli.handover import handover
from qunfs.client.vfs import journal, store_ownership
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.power_cuts import PowerCuts
from qunfs.client.vfs.store_ownership import open_folder
from qunfs.cluster import Cluster, config_updates
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


@pytest.fixture
def first(tmp_path: Path) -> Cluster:
    return cluster.create(tmp_path / "first", b=0, clients=2)


@pytest.fixture
def second(first: Cluster, tmp_path: Path) -> Cluster:
    return cluster.create(tmp_path / "second", b=0, clients=1)


@pytest.fixture
def folder(first: Cluster, tmp_path: Path) -> Path:
    with closing(open_folder(first, tmp_path / "folder")) as store:
        store.cuts.note(0, is_running=False)  # Every mount leaves this note.
    return tmp_path / "folder"


def files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def refuses(made: Cluster, folder: Path, why: str) -> None:
    before = files(folder)
    with pytest.raises(LocalError, match=f"{why}.*qunfs handover"):
        open_folder(made, folder)
    assert files(folder) == before


def test_a_folder_serves_one_cluster_at_a_time(first: Cluster, second: Cluster, folder: Path) -> None:
    (folder / "spare/stray").touch()
    store = (folder / "store").read_text()
    refuses(second, folder, "another cluster")
    for giver, taker in ((first, second), (second, first)):
        handover(folder, taker.directory)
        open_folder(taker, folder).close()
        refuses(giver, folder, "another cluster")
    assert (folder / "store").read_text() == store


def test_a_backup_is_not_taken_over_by_a_trial(first: Cluster, second: Cluster, folder: Path) -> None:
    backup = shutil.copytree(folder, folder.with_name("backup"))
    refuses(second, backup, "another cluster")
    open_folder(first, backup).close()


def test_a_copy_goes_to_the_cluster_in_whose_directory_it_is_put(first: Cluster, second: Cluster, folder: Path) -> None:
    (folder / "lock-clients.json").write_text('{"format": 1, "state": 1, "hosts": []}')
    copy = shutil.copytree(folder, second.contents_directory("client-1"))
    with closing(open_folder(second, copy)) as copied, closing(open_folder(first, folder)) as original:
        assert copied.identity == original.identity
    refuses(first, copy, "another cluster")
    refuses(second, folder, "another cluster")
    open_folder(second, copy).close()


def test_an_original_is_no_copy_wherever_it_is_put(first: Cluster, second: Cluster, folder: Path) -> None:
    refuses(second, folder.rename(second.contents_directory("client-1")), "another cluster")


def test_a_copy_that_its_own_cluster_relies_on_is_protected(first: Cluster, second: Cluster, folder: Path) -> None:
    refuses(second, shutil.copytree(folder, first.contents_directory("client-1")), "another cluster")
    on_another_disk = shutil.copytree(folder, folder.with_name("moved"))
    second.contents_directory("client-1").symlink_to(on_another_disk)
    refuses(second, second.contents_directory("client-1"), "another cluster")
    PowerCuts(on_another_disk).note(0, is_running=False)
    refuses(second, on_another_disk, "another cluster")


def test_a_copy_that_is_still_tied_to_its_cluster_is_refused(
    first: Cluster, second: Cluster, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refused(why: str, path: Path) -> None:
        with pytest.raises(LocalError, match=why):
            open_folder(second, path)
        assert store_ownership.is_own(first, path)

    copy = second.contents_directory("client-1")
    backup = shutil.copytree(folder, folder.with_name("backup"))
    refused("by links", shutil.copytree(backup, copy, copy_function=os.link))
    shutil.rmtree(backup)
    with monkeypatch.context() as full:
        full.setattr(store_ownership, "assign", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        refused("cannot be given", copy)
    for listed in ('{"format": 1, "state": 1, "hosts": [["192.0.2.7", "ann"]]}', "damaged"):
        (copy / "lock-clients.json").write_text(listed)
        refused("hold locks", copy)
    monkeypatch.setattr(journal.JournalFile, "backlog", lambda _: Mock(entries=["one"]))
    refused("unsent updates", copy)


def test_a_cluster_keeps_its_folder_through_all_changes(first: Cluster, folder: Path) -> None:
    config_updates.add_client(first.directory, "new")
    config_updates.remove_client(first.directory, "client-2")
    config_updates.rotate_client(first.directory, "client-1")
    config_updates.rotate_server(first.directory, 0)
    config_updates.enable_contents(first.directory)
    open_folder(cluster.load(first.directory.rename(folder.with_name("moved"))), folder).close()


def test_a_full_disk_does_not_keep_its_cluster_out(first: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store_ownership, "assign", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    open_folder(first, first.contents_directory("client-1")).close()


@pytest.mark.parametrize("text", [b"", b"\xff" * 32])
def test_a_damaged_identity_is_repaired_by_a_handover(first: Cluster, folder: Path, text: bytes) -> None:
    (folder / "cluster.id").write_bytes(text)
    refuses(first, folder, "damaged")
    handover(folder, first.directory)
    open_folder(first, folder).close()


def test_no_handover_of_what_is_still_tied_to_its_cluster(
    first: Cluster, second: Cluster, folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refused(why: str, path: Path = folder) -> None:
        with pytest.raises(LocalError, match=why):
            handover(path, second.directory)
        assert store_ownership.is_own(first, folder)

    refused("not a contents folder", tmp_path)
    with closing(ContentStore(folder)):
        refused("in use")
    refused("by links", shutil.copytree(folder, tmp_path / "linked", copy_function=os.link))
    shutil.rmtree(tmp_path / "linked")
    second.contents_directory("client-1").symlink_to(folder)
    refused("is a link to", second.contents_directory("client-1"))
    (folder / "lock-clients.json").write_text('{"format": 1, "state": 1, "hosts": [["192.0.2.7", "ann"]]}')
    refused("hold locks")
    monkeypatch.setattr(journal.JournalFile, "backlog", lambda _: Mock(entries=["one"]))
    refused("unsent updates")
    handover(folder, first.directory)
