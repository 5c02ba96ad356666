"""A database without checksums is converted whole, or left as it is.  ``tests/compat/released`` has real ones."""

import mmap
import shutil
from contextlib import closing
from unittest.mock import Mock

import pytest

from qunfs.protocol.model.errors import DataLost, NewestLost, StorageError
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.layout import META
from qunfs.protocol.store.versions import VersionStore
from qunfs.server import read_only
from qunfs.server.checksums import with_checksums
from qunfs.server.disk_rows import APPLIED, DiskRows
from qunfs.server.store import ACCEPTED_LOSS, open_store
from qunfs.server.write_ahead_log import OtherRelease
from qunfs.upgrade.database import convert, open_unconverted
from qunfs.upgrade.objects import recovered_store
from tests.support.every_row import GENESIS, READS, fill
from tests.support.files_as_found import files_in
from tests.support.flipped_bits import flip, stored_rows
from tests.support.kill_points import killed_at
from tests.support.records import timestamp
from tests.support.versions import change

pytestmark = pytest.mark.full


def opened(directory, has_checksums=False):
    return closing(DiskRows(directory, "sync", journal_bytes=8192, has_checksums=has_checksums))


@pytest.fixture
def old(tmp_path):
    """A data directory with every kind of row, and with records in its log."""
    with opened(tmp_path / "data") as rows:
        fill(VersionStore(rows, GENESIS))
    return tmp_path / "data"


def quietly(directory, accept_loss=False):
    convert(directory, GENESIS, accept_loss, lambda _: None)


def data_in(directory):
    files = files_in(directory)
    return {path: files[path] for path in directory.iterdir() if path.name != "owner.lock"}


def is_whole(store):
    fill(right := VersionStore(MemoryRows(), GENESIS))
    return [read(store) for read in READS] == [read(right) for read in READS]


def opens_whole(directory):
    with closing(open_store(directory, GENESIS)) as store:
        return is_whole(store)


def test_it_is_converted_once_with_its_log(old):
    shown = []
    convert(old, GENESIS, False, shown.append)
    assert shown
    converted = data_in(old)
    convert(old, GENESIS, False, pytest.fail)
    assert data_in(old) == converted
    with opened(old, has_checksums=True) as rows:
        assert not rows.recovered()
    assert opens_whole(old)


@pytest.mark.quick
def test_a_missing_directory_is_not_created(tmp_path):
    quietly(tmp_path / "data")
    assert not list(tmp_path.iterdir())


def test_it_is_read_without_a_change(old):
    before = data_in(old)
    with open_unconverted(old) as rows:
        assert is_whole(recovered_store(rows, GENESIS))
    assert data_in(old) == before


def test_a_replica_refuses_it_unconverted(old):
    before = stored_rows(old)
    with pytest.raises(DataLost, match="checksum"):
        open_store(old, GENESIS)
    assert stored_rows(old) == before


def test_without_space_nothing_changes(old, monkeypatch):
    before = data_in(old)
    usage = shutil.disk_usage(old)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=0))
    with pytest.raises(StorageError, match=r"free \d+ MB") as raised:
        quietly(old)
    assert (raised.type, data_in(old)) == (StorageError, before)


def test_a_reader_keeps_it_from_being_converted(old):
    (old / "owner.lock").touch()
    with open_unconverted(old), pytest.raises(StorageError):
        quietly(old)


def test_after_a_crash_of_the_machine_the_loss_must_be_accepted_first(old):
    (old / "unclean").write_text("async another boot")
    before = data_in(old)
    with pytest.raises(NewestLost):
        quietly(old)
    assert data_in(old) == before
    quietly(old, accept_loss=True)
    with closing(open_store(old, GENESIS, accept_loss=True)) as store:
        assert store.note(ACCEPTED_LOSS)


@pytest.mark.parametrize("at", [None, 20, 4096 + 40], ids=["missing", "header", "record"])
def test_the_loss_of_the_log_must_be_accepted_first(old, at):
    if at is None:
        (old / "journal").unlink()
    else:
        with (old / "journal").open("r+b") as log:
            log.seek(at)
            log.write(b"rotten")
    before = data_in(old)
    with pytest.raises(NewestLost):
        quietly(old)
    assert data_in(old) == before
    quietly(old, accept_loss=True)
    with closing(open_store(old, GENESIS, accept_loss=True)) as store:
        assert store.note(ACCEPTED_LOSS)


@pytest.mark.parametrize("error", [PermissionError(), OtherRelease("")], ids=["unreadable", "another release's"])
def test_a_log_that_may_be_intact_is_never_left_behind(old, monkeypatch, error):
    before = data_in(old)
    monkeypatch.setattr(read_only, "WriteAheadLog", Mock(side_effect=error))
    with pytest.raises(StorageError) as raised:
        quietly(old, accept_loss=True)
    assert (raised.type, data_in(old)) == (StorageError, before)


def test_a_database_that_has_lost_its_format_mark_is_refused(old):
    with opened(old) as rows:
        rows.apply([(b"\x01%03d" % number, bytes(100)) for number in range(200)])  # Now the mark is in a later page.
        mark = META + rows.get(META)
    with (old / "data.mdb").open("r+b") as file, mmap.mmap(file.fileno(), 0) as data:
        while (at := data.find(mark)) >= 0:
            start = at - at % mmap.PAGESIZE
            data[start : start + mmap.PAGESIZE] = bytes(mmap.PAGESIZE)
    with pytest.raises(DataLost) as raised:
        quietly(old)
    assert raised.type is DataLost


def test_wrong_checksums_are_not_taken_for_missing_ones(old):
    quietly(old)
    for row in stored_rows(old):
        if row[0] in (APPLIED, META):
            flip(old, row, 8 * len(row[0]) + 9)
    quietly(old)
    assert opens_whole(old)


@pytest.mark.pure
def test_killed_at_every_step_it_starts_over(old, tmp_path):
    point = 0
    was_killed = True
    outcomes = set()
    while was_killed:
        point += 1
        copy = shutil.copytree(old, tmp_path / "copy")
        was_killed, _ = killed_at(point, copy, "sync", lambda directory, *_: quietly(directory))
        key, stored = stored_rows(copy)[0]
        outcomes.add((was_killed, with_checksums([(key, stored[:-4])]) == [(key, stored)]))
        quietly(copy)
        assert opens_whole(copy)
        shutil.rmtree(copy)
    assert outcomes == {(True, False), (True, True), (False, True)}


def test_a_log_of_format_4_may_build_on_more_bytes_of_old_versions_than_are_kept_now(tmp_path):
    obj = 60
    with closing(DiskRows(tmp_path, "async", has_checksums=False)) as rows:
        store = VersionStore(rows, {})
        rows.apply([(META, b"qunfs 4 " + rows.get(META)[8:])])
        first, *_ = [change(store, obj, {b"k": bytes([number]) * 60_000}) for number in range(20)]
        assert not store.has_version(obj, first)
        store.commit()
        other = VersionStore(logged := MemoryRows(), {})
        assert change(other, obj, {b"k": bytes(60_000)}) == first
        other.commit()
        other.add_version(obj, timestamp(99), first, {}, b"")
        other.commit()
        assert rows.append(logged.recovered()[-1], 0)
    convert(tmp_path, {}, False, lambda _: None)
    with closing(open_store(tmp_path, {})) as store:
        assert store.open(obj, timestamp(99)).get(b"k") == bytes(60_000)
        change(store, obj, {})
        assert not store.has_version(obj, first)
