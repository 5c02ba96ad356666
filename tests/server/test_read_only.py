"""Reading a data directory without changing it."""

import os
from pathlib import Path

import pytest

from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.server.read_only import InUse, open_read_only
from qunfs.server.store import open_store
from tests.server.small_store import GENESIS, commit_one, number_of, store_on
from tests.support.files_as_found import files_in

pytestmark = pytest.mark.full


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """The directory of a killed server, whose five commits are only in the log."""
    rows = open_store(tmp_path, GENESIS, "async")
    rows.set_note(b"starts", b"mine")
    rows.commit()
    store = store_on(rows.disk)
    for number in range(1, 6):
        commit_one(store, number)
    rows.close(clean=False)
    return tmp_path


@pytest.mark.parametrize("missing", [(), ("owner.lock", "lock.mdb", "unclean")])
def test_notes_and_the_log_are_read_and_nothing_changes(data: Path, missing: tuple[str, ...]) -> None:
    for name in missing:
        (data / name).unlink()
    before = files_in(data)
    with open_read_only(data) as rows:
        assert (rows.note(b"starts"), rows.note(b"other")) == (b"mine", b"")
        assert (number_of(store_on(rows)), rows.log_damage) == (5, None)
    assert files_in(data) == before


def test_a_missing_log_is_reported(data: Path) -> None:
    (data / "journal").unlink()
    with open_read_only(data) as rows:
        assert number_of(store_on(rows)) == 0
        assert rows.log_damage


@pytest.mark.parametrize(("moved", "database"), [("journal", "."), ("data.mdb", "old.part")])
def test_the_log_is_found_after_an_unfinished_move(data: Path, moved: str, database: str) -> None:
    (data / "old.part").mkdir()
    (data / moved).rename(data / "old.part" / moved)
    with open_read_only(data / database) as rows:
        assert (number_of(store_on(rows)), rows.log_damage) == (5, None)


def test_a_server_and_a_reader_exclude_each_other(data: Path) -> None:
    with open_read_only(data), pytest.raises(StorageError):
        open_store(data, GENESIS)
    store = open_store(data, GENESIS)
    with pytest.raises(InUse), open_read_only(data):
        pass
    store.close()


@pytest.mark.parametrize("size", [100, 8192])
def test_a_truncated_database_is_an_error(data: Path, size: int) -> None:
    os.truncate(data / "data.mdb", size)
    with pytest.raises(DataLost), open_read_only(data) as rows:
        store_on(rows)


def test_a_missing_directory_is_not_created(tmp_path: Path) -> None:
    with pytest.raises(StorageError), open_read_only(tmp_path / "data"):
        pass
    assert not list(tmp_path.iterdir())
