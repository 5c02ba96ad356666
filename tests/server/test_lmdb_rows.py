"""What only rows on disk must stand: killed processes, full disks, growth."""

import os
import struct
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from qunfs.protocol.model.errors import DataLost, LocalError, StorageError
from qunfs.server.lmdb_rows import RESERVE_BYTES, LmdbRows
from tests.server.children import run
from tests.support.disks import fill

WRITER = """
import sys
from pathlib import Path
from qunfs.server.lmdb_rows import LmdbRows

rows = LmdbRows(Path(sys.argv[1]), sys.argv[2])
number = int(rows.get(b"number") or b"0")
while True:
    number += 1
    changes = {b"row %d" % i: b"%d " % number * 100 * i for i in range(20)}
    changes |= {b"number": b"%d" % number, b"passing %d" % number: b"", b"passing %d" % (number - 1): None}
    rows.apply(sorted(changes.items()))
    print(number, flush=True)
"""

FILLER = """
import sys
from pathlib import Path
from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.server.lmdb_rows import LmdbRows

rows = LmdbRows(Path(sys.argv[1]), sys.argv[2])
number = 0
try:
    while number < 1000:
        rows.apply([(b"%d" % (number * 100 + i), bytes(1000)) for i in range(100)])
        number += 1
except StorageError as error:
    print(number, error)
for use in (lambda: rows.apply([(b"0", b"")]), lambda: rows.get(b"0"), lambda: list(rows.scan(b"")), rows.sync):
    try:
        use()
    except StorageError:
        print("refused")
"""


@pytest.mark.full
@pytest.mark.parametrize("durability", ["sync", "async"])
def test_a_killed_process_loses_nothing_it_reported(tmp_path, durability):
    reported = 0
    for lines in (1, 5, 30):
        with run(WRITER, tmp_path / "data", durability) as writer:
            for _ in range(lines):
                reported = int(writer.stdout.readline())
            writer.kill()
        rows = LmdbRows(tmp_path / "data", durability)
        number = int(rows.get(b"number"))
        assert number >= reported
        assert all(rows.get(b"row %d" % i) == b"%d " % number * 100 * i for i in range(20))
        assert list(rows.scan(b"passing", b"q")) == [(b"passing %d" % number, b"")]
        rows.close()


@pytest.mark.full
@pytest.mark.parametrize("durability", ["sync", "async"])
def test_a_full_disk_is_an_error_and_keeps_what_was_committed(small_disk, durability):
    with run(FILLER, small_disk / "data", durability) as filler:
        output = filler.stdout.read().splitlines()
    assert filler.returncode == 0
    committed, text = output[0].split(" ", 1)
    assert int(committed) > 50
    assert str(small_disk / "data") in text
    assert "free space" in text
    assert output[1:].count("refused") >= 3
    rows = LmdbRows(small_disk / "data", "sync")
    found = len(list(rows.scan(b"")))
    rows.close()
    # the last commit may have succeeded before there was no space for a next one
    assert found - int(committed) * 100 in (0, 100)


@pytest.mark.full
def test_no_space_to_begin_with(small_disk):
    (small_disk / "ballast").write_bytes(bytes(39 << 20))
    with pytest.raises(StorageError, match="free space"):
        LmdbRows(small_disk / "data", "async")


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_the_map_grows_with_the_data(tmp_path, durability):
    rows = LmdbRows(tmp_path, durability, map_bytes_min=1 << 20)
    for i in range(40):
        rows.apply([(b"%02d" % i, bytes(100_000))])
    rows.close()
    rows = LmdbRows(tmp_path, durability, map_bytes_min=1 << 20)
    assert [len(value) for _, value in rows.scan(b"")] == [100_000] * 40
    rows.close()


def test_blocks_are_allocated_ahead_of_one_large_transaction(tmp_path, monkeypatch):
    rows = LmdbRows(tmp_path, "async")
    commit = LmdbRows._commit
    allocated = []

    def look(rows: LmdbRows, transaction: object) -> None:
        allocated.append((tmp_path / "data.mdb").stat().st_blocks * 512)
        commit(rows, transaction)

    monkeypatch.setattr(LmdbRows, "_commit", look)
    for _ in range(2):
        rows.apply([(b"%d" % (i * 7919 % 3000), bytes(9000)) for i in range(3000)])
        used = (rows._environment.info()["last_pgno"] + 1) * 4096
        assert allocated.pop() > used > 3000 * 9000
    assert rows.get(b"5") == bytes(9000)
    rows.close()


def test_the_files_are_private(tmp_path):
    rows = LmdbRows(tmp_path / "deep" / "data", "sync")
    assert (tmp_path / "deep" / "data").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "deep" / "data" / "data.mdb").stat().st_mode & 0o777 == 0o600
    rows.close()


def test_what_is_closed_is_of_no_use(tmp_path):
    rows = LmdbRows(tmp_path, "sync")
    rows.apply([(b"a", b"1")])
    rows.close()
    rows.close()
    for use in (lambda: rows.get(b""), lambda: rows.apply([(b"a", b"")]), lambda: list(rows.scan(b""))):
        with pytest.raises(StorageError, match="closed"):
            use()
    rows = LmdbRows(tmp_path, "sync")
    assert rows.get(b"a") == b"1"
    rows.close()


def test_what_lmdb_refuses_stops_the_store_and_changes_nothing(tmp_path):
    rows = LmdbRows(tmp_path, "sync")
    with pytest.raises(StorageError, match="cannot keep data"):
        rows.apply([(b"a", b"1"), (bytes(1000), b"")])
    with pytest.raises(StorageError, match="cannot keep data"):
        rows.get(b"a")
    rows.close()
    rows = LmdbRows(tmp_path, "sync")
    assert list(rows.scan(b"")) == []
    rows.close()


@pytest.mark.parametrize("content", [b"not a database", b"\x00" * 8192])
def test_a_file_that_is_no_database(tmp_path, content):
    (tmp_path / "data.mdb").write_bytes(content)
    with pytest.raises(DataLost, match="is damaged"):
        LmdbRows(tmp_path, "sync")


def test_damaged_pages_are_told_from_a_full_disk(tmp_path):
    """Freeing space would not help: the server has to rebuild what it had stored."""
    rows = LmdbRows(tmp_path, "sync")
    for number in range(20):
        rows.apply([(b"%05d" % (number * 500 + place), bytes(100)) for place in range(500)])
    rows.close()
    with (tmp_path / "data.mdb").open("r+b") as file:
        file.seek(8192)
        file.write(b"\xff" * 4096 * 200)
    with pytest.raises(DataLost, match="rebuild this server from the others"):
        LmdbRows(tmp_path, "sync").get(b"00000")


@pytest.mark.full
def test_the_environment_does_not_choose_the_file_format(tmp_path: Path) -> None:
    program = "import sys, pathlib, qunfs.server.lmdb_rows as rows; rows.LmdbRows(pathlib.Path(sys.argv[1]), 'async')"
    subprocess.run(
        [sys.executable, "-c", program, tmp_path], env=os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}, check=True
    )
    with lmdb.open(str(tmp_path), lib_version=0) as made:
        assert made.stat()["entries"] == 0


def test_a_missing_engine_is_not_blamed_on_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("qunfs.server.lmdb_rows._ENGINE", 99)
    with pytest.raises(LocalError) as refusal:
        LmdbRows(tmp_path, "sync")
    assert type(refusal.value) is LocalError


def begin_with_pages_of(directory: Path, page_bytes: int) -> None:
    """Make the empty database that LMDB would make on a machine with such pages: it is two heads, a page each."""
    with lmdb.open(str(directory)) as made:
        own = made.stat()["psize"]
    empty = (directory / "data.mdb").read_bytes()
    told = [struct.pack("=I", size) for size in (own, page_bytes)]
    heads = [empty[start : start + 512] for start in (0, own)]
    assert [head.count(told[0]) for head in heads] == [1, 1]
    (directory / "data.mdb").write_bytes(b"".join(head.replace(*told).ljust(page_bytes, b"\0") for head in heads))


@pytest.mark.parametrize("page_bytes", [4 << 10, 32 << 10])
def test_room_is_counted_in_the_pages_of_the_file(tmp_path, page_bytes):
    begin_with_pages_of(tmp_path, page_bytes)
    rows = LmdbRows(tmp_path, "sync")
    rows.apply([(b"first", b"")])
    assert rows.live_bytes() == page_bytes
    for number in range(20):
        rows.apply([(b"%d" % number, bytes(1_000_000))])
    assert 20_000_000 < rows.live_bytes() < 21_000_000
    assert rows.allocated_bytes() >= rows.live_bytes() + RESERVE_BYTES // 2
    rows.close()


@pytest.mark.full
@pytest.mark.parametrize("page_bytes", [4 << 10, 32 << 10])
def test_as_many_rows_as_are_sure_fit_on_a_full_disk_whatever_the_pages(small_disk, page_bytes):
    """The rows that change lie far apart, so that each has a page copied."""
    begin_with_pages_of(small_disk / "data", page_bytes)
    rows = LmdbRows(small_disk / "data", "sync")
    keys = [b"%06d" % number for number in range(12_000)]
    for start in range(0, len(keys), 100):
        rows.apply([(key, bytes(1000)) for key in keys[start : start + 100]])
    fill(small_disk / "ballast")
    count = max(count for count in range(1, 1000) if rows.reserve(count, 1000 * count))
    rows.apply([(key, b"x" * 1000) for key in keys[:: len(keys) // count][:count]])
    assert rows.get(keys[0]) == b"x" * 1000
    rows.close()


def test_rows_are_sure_on_a_disk_with_room_however_little_is_allocated_ahead(tmp_path):
    rows = LmdbRows(tmp_path / "data", "sync")
    number = 0
    while rows._free_space() > RESERVE_BYTES * 0.6:
        rows.apply([(b"%06d" % (number := number + 1), bytes(100_000))])
    assert rows.reserve(1, 20 << 20)
    rows.close()
