"""A database is written anew while it changes: nothing is lost, whatever cuts that short."""

import errno
import itertools
import os
import random
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from qunfs.protocol.model.errors import StorageError
from qunfs.server import database_rewrite
from qunfs.server.checksums import RowDamaged
from qunfs.server.database_rewrite import FOLDER, DatabaseRewrite, RewriteAborted
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES, LmdbRows
from qunfs.server.store import open_store
from tests.server.small_store import GENESIS, commit_one, number_of, open_small
from tests.support.disks import disk, fill, fill_inodes
from tests.support.flipped_bits import flip
from tests.support.kill_points import killed_at

pytestmark = [pytest.mark.full, pytest.mark.pure]  # steps are replaced, which compiled code does not see
either_durability = pytest.mark.parametrize("durability", ["sync", "async"])


def on_disk(directory: Path) -> int:
    return (directory / "data.mdb").stat().st_blocks * 512


def thinned(directory: Path, durability: str, count: int = 20_000, kept: int = 10) -> tuple[DiskRows, dict]:
    """Rows of which most have been removed, and those that are left."""
    rows = DiskRows(directory, durability, journal_bytes=64 << 10)
    every = {b"%08d" % number: b"%d" % number * 100 for number in range(count)}
    rows.apply(list(every.items()))
    rows.apply([(key, None) for key in every if int(key) % kept])
    return rows, {key: value for key, value in every.items() if not int(key) % kept}


def finish(rewrite: DatabaseRewrite) -> None:
    while not rewrite.step():
        pass


@either_durability
def test_space_goes_back_to_the_disk(tmp_path, durability):
    rows, left = thinned(tmp_path, durability)
    before = on_disk(tmp_path)
    finish(DatabaseRewrite(rows))
    payload = sum(len(key) + len(value) for key, value in left.items())
    assert rows.table.live_bytes() < 1.2 * payload
    assert rows.table.allocated_bytes() == on_disk(tmp_path) < 2 * payload + RESERVE_BYTES < before / 2
    assert rows.free_space() >= RESERVE_BYTES * 3 // 4
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data.mdb", "journal", "journal.last", "lock.mdb"]
    assert (tmp_path / "data.mdb").stat().st_mode & 0o777 == 0o600
    assert dict(rows.scan(b"")) == left
    rows.close()


@either_durability
@pytest.mark.parametrize("seed", range(3))
def test_it_ends_with_all_changes_however_many_come_between_the_slices(tmp_path, durability, seed):
    chance = random.Random(seed)
    rows, model = thinned(tmp_path, durability, 400, 2)
    for _ in range(2):
        rewrite = DatabaseRewrite(rows, slice_rows=48)
        slices = 0
        while not rewrite.step():
            slices += 1
            values = (None, b"", chance.randbytes(10), chance.randbytes(9000))
            changes = {b"%08d" % chance.randrange(420): chance.choice(values) for _ in range(60)}
            rows.apply(list(changes.items()))
            assert slices < 30
            model = {key: value for key, value in (model | changes).items() if value is not None}
        assert slices > 3
        assert dict(rows.scan(b"")) == model
    rows.close()
    rows = DiskRows(tmp_path, durability)
    assert dict(rows.scan(b"")) == model
    rows.close()


@pytest.mark.parametrize("transactions", [1, 2])
def test_a_reader_of_the_old_file_does_not_mislead_the_next_start(tmp_path, transactions):
    """LMDB believes a lock file that is in use about which of the two roots is the newer."""
    rows, left = thinned(tmp_path, "sync", 100)
    program = "import lmdb, sys; held = lmdb.open(sys.argv[1], readonly=True); print(flush=True); sys.stdin.read()"
    command = [sys.executable, "-c", program, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        reader.stdout.readline()
        finish(DatabaseRewrite(rows))
        for number in range(transactions):
            rows.apply([(b"new", b"%d" % number)])
        rows.close()
        rows = DiskRows(tmp_path, "sync")
        assert dict(rows.scan(b"")) == left | {b"new": b"%d" % number}
        rows.close()


def commit_while_rewriting(directory: Path, durability: str, report=lambda _: None) -> None:
    rows, store = open_small(directory, durability)
    numbers = itertools.count(number_of(store) + 1)

    def commit() -> None:
        commit_one(store, number := next(numbers))
        report(number)

    store.checkpoint()
    rewrite = DatabaseRewrite(rows, slice_rows=160)
    commit()
    rewrite._slice_rows = 8
    rewrite.step()
    rewrite._slice_rows = 1600
    commit()
    store.checkpoint()
    commit()  # this one is only in the log when the files change places
    finish(rewrite)
    commit()
    store.checkpoint()
    rows.close()


@either_durability
def test_killed_at_every_step_nothing_is_lost(tmp_path, durability):
    origin = tmp_path / "origin"
    data = tmp_path / "data"
    rows, store = open_small(origin, "sync")
    for number in range(1, 5):
        commit_one(store, number)
    rows.close()
    point = 0
    was_killed = True
    leftovers = set()
    while was_killed:
        point += 1
        shutil.copytree(origin, data)
        was_killed, reported = killed_at(point, data, durability, commit_while_rewriting)
        leftovers.add(tuple(sorted(path.name for path in (data / FOLDER).glob("*"))))
        database_rewrite.remove_leftovers(data)
        rows, store = open_small(data, durability)
        assert number_of(store) - max(4, reported) in (0, 1)
        commit_one(store, number_of(store) + 1)
        store.checkpoint()
        rows.close()
        shutil.rmtree(data)
    assert leftovers == {(), ("data.mdb", "lock.mdb"), ("lock.mdb",)}


@pytest.mark.quick
def test_leftovers_that_cannot_be_removed_are_not_built_on(tmp_path):
    """Their rows would pass for copies, however old they are."""
    rows, left = thinned(tmp_path / "data", "sync", 100)
    old = LmdbRows(tmp_path / "elsewhere", "sync")
    old.apply([(key, value if key not in left else b"old") for key, value in rows.table.scan(b"")])
    old.close()
    (tmp_path / "data" / FOLDER).symlink_to(tmp_path / "elsewhere")
    with pytest.raises(RewriteAborted, match="is in the way"):
        finish(DatabaseRewrite(rows))
    assert dict(rows.scan(b"")) == left
    rows.close()


@pytest.mark.quick
def test_who_could_read_the_old_file_can_read_the_new_one(tmp_path):
    rows, _ = thinned(tmp_path, "sync", 100)
    modes = {"data.mdb": 0o640, "lock.mdb": 0o660}
    for name, mode in modes.items():
        (tmp_path / name).chmod(mode)
    finish(DatabaseRewrite(rows))
    assert {name: (tmp_path / name).stat().st_mode & 0o777 for name in modes} == modes
    rows.close()


@pytest.mark.parametrize("damaged", [30, 31, 32, 39])
def test_a_key_that_is_out_of_order_ends_a_rewrite(tmp_path, damaged):
    """It would make the copy skip rows, or lead it back to the first.  The server repairs its database instead."""
    with closing(DiskRows(tmp_path, "async")) as rows:
        rows.apply([(b"%08d" % number, b"value") for number in range(10, 40)])
    flip(tmp_path, (b"%08d" % damaged, b"value"), 53)
    with closing(DiskRows(tmp_path, "async")) as rows:
        rewrite = DatabaseRewrite(rows, slice_rows=1)
        with pytest.raises(RowDamaged):
            any(rewrite.step() for _ in range(200))
    assert not (tmp_path / FOLDER).exists()


def test_a_start_removes_leftovers(tmp_path):
    open_store(tmp_path, GENESIS).close()
    LmdbRows(tmp_path / FOLDER, "sync").close()
    open_store(tmp_path, GENESIS).close()
    assert not (tmp_path / FOLDER).exists()


@pytest.mark.quick
@either_durability
def test_the_new_file_is_on_the_disk_before_its_name_and_the_name_before_the_end(tmp_path, monkeypatch, durability):
    rows, _ = thinned(tmp_path, durability, 100)
    rewrite = DatabaseRewrite(rows)
    steps = []
    for owner, name in (
        (LmdbRows, "_commit"),
        (LmdbRows, "sync"),
        (Path, "replace"),
        (database_rewrite, "sync_directory"),
    ):
        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *all, name=name, real=real: (steps.append(name), real(*all))[1])
    finish(rewrite)
    assert steps[-4:] == ["sync", "replace", "replace", "sync_directory"]
    rows.close()


def broken(*_):
    raise OSError(errno.EIO, os.strerror(errno.EIO))


@pytest.mark.quick
def test_a_rename_that_fails_leaves_the_old_file_in_use(tmp_path, monkeypatch):
    rows, left = thinned(tmp_path, "sync", 100)
    monkeypatch.setattr(Path, "replace", broken)
    with pytest.raises(RewriteAborted, match="Input/output error"):
        finish(DatabaseRewrite(rows))
    rows.apply([(b"new", b"row")])
    assert dict(rows.scan(b"")) == left | {b"new": b"row"}
    assert not (tmp_path / FOLDER).exists()
    rows.close()


@pytest.mark.quick
def test_nothing_is_acknowledged_once_the_name_may_not_last(tmp_path, monkeypatch):
    rows, left = thinned(tmp_path, "sync", 100)
    monkeypatch.setattr(database_rewrite, "sync_directory", broken)
    with pytest.raises(StorageError):
        finish(DatabaseRewrite(rows))
    with pytest.raises(StorageError):
        rows.append(b"record", 1)
    rows.close()
    rows = DiskRows(tmp_path, "sync")
    assert dict(rows.scan(b"")) == left
    rows.close()


@pytest.mark.quick
def test_another_database_in_the_place_of_a_moved_one_is_left_alone(tmp_path):
    rows, _ = thinned(tmp_path / "data", "sync", 100)
    (tmp_path / "data").rename(tmp_path / "aside")
    DiskRows(tmp_path / "data", "sync").close()
    other = (tmp_path / "data" / "data.mdb").stat()
    with pytest.raises(RewriteAborted, match="was moved"):
        DatabaseRewrite(rows)
    assert os.path.samestat(other, (tmp_path / "data" / "data.mdb").stat())
    rows.close()


@either_durability
@pytest.mark.parametrize("use_up", [lambda small: fill(small / "filler"), fill_inodes], ids=["blocks", "inodes"])
def test_a_disk_that_fills_before_any_step_loses_nothing(tmp_path, durability, use_up):
    outcomes = []
    for point in range(5):
        with disk(tmp_path / str(point), "size=48m,nr_inodes=40") as small:
            rows, left = thinned(small / "data", durability, 600, 2)
            try:
                if not point:
                    use_up(small)
                rewrite = DatabaseRewrite(rows, slice_rows=100)
                for step in itertools.count(1):
                    if step == point:
                        use_up(small)
                    if rewrite.step():
                        break
                outcomes.append("done")
            except RewriteAborted as error:
                outcomes.append("free" in str(error))
            assert not (small / "data" / FOLDER).exists()
            rows.apply([(b"new", b"row")])
            rows.close()
            rows = DiskRows(small / "data", durability)
            assert dict(rows.scan(b"")) == left | {b"new": b"row"}
            rows.close()
    assert outcomes == ([True, *["done"] * 4] if use_up is fill_inodes else [True] * 5)


@either_durability
def test_a_quota_that_the_disk_does_not_tell_of_loses_nothing(tmp_path, monkeypatch, durability):
    plenty = shutil.disk_usage(tmp_path)._replace(free=1 << 40)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: plenty)
    with disk(tmp_path / "disk", "size=64m") as small:
        rows, left = thinned(small / "data", durability, kept=1)
        rewrite = DatabaseRewrite(rows)
        fill(small / "filler")
        with pytest.raises(RewriteAborted, match="free space"):
            finish(rewrite)
        assert dict(rows.scan(b"")) == left
        assert not (small / "data" / FOLDER).exists()
        rows.close()


@either_durability
def test_what_waits_in_the_log_has_blocks_in_the_new_file(tmp_path, durability):
    with disk(tmp_path / "disk", "size=128m") as small:
        rows = DiskRows(small / "data", durability)
        rewrite = DatabaseRewrite(rows)
        waiting = [(b"%d" % number, bytes(90_000)) for number in range(120)]
        for number in range(len(waiting)):
            assert rows.append(bytes(30_000), 4 * number)
        finish(rewrite)
        fill(small / "filler")
        rows.apply(waiting)
        assert rows.table.live_bytes() > RESERVE_BYTES
        rows.close()
