"""A log that has lost its last records is refused, and one that a crash has torn is not."""

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.protocol.model.errors import NewestLost
from qunfs.protocol.model.history import ZERO
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.disk_rows import DiskRows
from qunfs.server.read_only import open_read_only
from qunfs.server.register_catch_up import RegisterCatchUp
from qunfs.server.registers import REOPEN_S, RegisterService
from qunfs.server.store import ACCEPTED_LOSS, open_store
from tests.support import disks
from tests.support.kept_rows import KeptRows
from tests.support.records import barrier_at, history_of

RECORDS = [b"one" * 2000, b"two" * 2000, b"three"]
FIRST = 4096
END = FIRST + sum(32 + len(record) for record in RECORDS)
LOSSES = {
    "zeroed end": (8192, bytes(8192), 0),
    "all zeroed": (FIRST, bytes(END), 0),
    "a bit in the last": (END - 1, b"d", 2),
}


def opened(directory: Path, durability="sync", accept_loss=False) -> closing[DiskRows]:
    return closing(DiskRows(directory, durability, accept_loss, journal_bytes=32 << 10))


def log(directory: Path, durability="sync") -> None:
    with opened(directory, durability) as rows:
        for record in RECORDS:
            assert rows.append(record, 0)


def overwrite(path: Path, at: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(data)


@pytest.mark.parametrize("durability", ["sync", "async"])
@pytest.mark.parametrize("loss", LOSSES)
def test_lost_records_are_noticed_until_the_loss_is_accepted(tmp_path, durability, loss):
    log(tmp_path, durability)
    at, data, left = LOSSES[loss]
    overwrite(tmp_path / "journal", at, data)
    for _ in range(2):
        with pytest.raises(NewestLost):
            opened(tmp_path, durability)
    with open_read_only(tmp_path) as read:
        assert read.recovered() == RECORDS[:left]
        assert read.log_damage
    with opened(tmp_path, durability, accept_loss=True) as rows:
        assert rows.recovered() == RECORDS[:left]
        rows.apply([])
        assert rows.append(b"new", 0)
    with opened(tmp_path, durability) as rows:
        assert rows.recovered() == [b"new"]


def test_records_that_the_database_has_may_be_lost(tmp_path):
    log(tmp_path)
    with opened(tmp_path) as rows:
        rows.apply([])
    overwrite(tmp_path / "journal", FIRST, bytes(END))
    with opened(tmp_path) as rows:
        assert rows.recovered() == []


def test_a_power_cut_during_any_flush_is_no_loss(tmp_path, monkeypatch):
    """The record that is being flushed is lost, and the number is as new as it can be."""
    data = tmp_path / "data"
    flush = os.fdatasync
    cuts = []
    with opened(data) as rows, monkeypatch.context() as patch:
        flushed = (data / "journal").read_bytes()

        def cut(file: int) -> None:
            cuts.append(shutil.copytree(data, tmp_path / str(len(cuts)), ignore=shutil.ignore_patterns("lock.mdb")))
            (cuts[-1] / "journal").write_bytes(flushed)
            flush(file)

        patch.setattr(os, "fdatasync", cut)
        for record in RECORDS:
            assert rows.append(record, 0)
            flushed = (data / "journal").read_bytes()
    assert len(cuts) == len(RECORDS)
    for count, copy in enumerate(cuts):
        with opened(copy) as rows:
            assert rows.recovered() == RECORDS[:count]


def test_a_damaged_number_proves_nothing(tmp_path):
    log(tmp_path)
    whole = (tmp_path / "journal.last").read_bytes()
    for content in (b"", bytes(4096), whole[:20], whole[:22] + b"\1" + whole[23:]):
        (tmp_path / "journal.last").write_bytes(content)
        with opened(tmp_path) as rows:
            assert rows.recovered() == RECORDS


def test_a_start_notes_the_records_of_an_earlier_release(tmp_path):
    log(tmp_path)
    (tmp_path / "journal.last").unlink()
    with opened(tmp_path) as rows:
        rows.sync()
    overwrite(tmp_path / "journal", END - 1, b"d")
    with pytest.raises(NewestLost):
        opened(tmp_path)


@pytest.mark.full
def test_the_log_of_an_earlier_release_opens_on_a_full_disk(small_disk):
    log(data := small_disk / "data", "async")
    (data / "journal.last").unlink()
    disks.fill(small_disk / "ballast")
    with opened(data, "async") as rows:
        assert rows.recovered() == RECORDS
        assert rows.append(b"more", 0)


def test_the_number_is_flushed_only_if_it_has_changed(tmp_path, monkeypatch):
    flushed = []
    with opened(tmp_path) as rows:
        assert rows.append(b"one", 0)
        monkeypatch.setattr(os, "fdatasync", lambda file: flushed.append(Path(f"/proc/self/fd/{file}").readlink().name))
        rows.flush_last_record()
        rows.flush_last_record()
    assert flushed == ["journal.last"]


def test_a_record_costs_one_write_call(tmp_path, monkeypatch):
    written = []
    pwrite = os.pwrite
    with opened(tmp_path) as rows:
        monkeypatch.setattr(os, "pwrite", lambda *arguments: written.append(arguments) or pwrite(*arguments))
        assert rows.append(b"one", 0)
        assert len(written) == 1


def test_a_replica_remembers_that_it_has_accepted_the_loss(tmp_path):
    store = open_store(tmp_path, {})
    store.set_history(7, history_of(ZERO, barrier_at(1, 7)))
    store.commit()
    store.close(clean=False)
    overwrite(tmp_path / "journal", FIRST, bytes(4096))
    with pytest.raises(NewestLost):
        open_store(tmp_path, {})
    open_store(tmp_path, {}, accept_loss=True).close(clean=False)
    with closing(open_store(tmp_path, {})) as store:
        assert store.note(ACCEPTED_LOSS)


def test_registers_fail_until_the_loss_is_accepted(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    directory = made.registers_directory(0)
    directory.mkdir(parents=True)
    with closing(RegisterService(made, 0, "sync")) as service:
        assert not service.has_users(0.0)
    with closing(KeptRows(directory, "sync", has_checksums=False)) as rows:
        for key in (b"kept", b"lost"):
            begin = rows.disk._wal._end
            rows.put(key, b"1")
            rows.commit()
    overwrite(directory / "journal", begin, bytes(512))
    with closing(RegisterService(made, 0, "sync")) as service:
        service.has_users(0.0)
        assert service.is_failing(0.0)
        catch_up = RegisterCatchUp(made, 0, VersionStore(MemoryRows(), {}), service)
        assert catch_up.status(0.0) == {"lacks_registers": "log damaged"}
        service.accept_loss(REOPEN_S)
        assert not service.is_failing(REOPEN_S)
    with closing(KeptRows(directory, "sync", has_checksums=False)) as rows:
        assert (rows.get(b"kept"), rows.get(b"lost")) == (b"1", None)
