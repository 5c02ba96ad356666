"""Checksums of single rows, and searches among rows of which one has a damaged key."""

from mmap import PAGESIZE
from random import Random

import pytest

from qunfs.server.checksums import RowDamaged, corrected, is_sound, with_checksums
from qunfs.server.database_checks import repair_objects
from qunfs.server.lmdb_rows import LmdbRows
from tests.support.flipped_bits import flip

ROWS = [(b"key %03d" % (2 * number), b"value %03d" % number) for number in range(400)]


def test_the_stored_form_is_the_value_and_the_crc_of_key_and_value():
    assert with_checksums([(b"1234", b"56789")]) == [(b"1234", b"56789" + bytes.fromhex("2639f4cb"))]


def test_one_flipped_bit_is_corrected_and_two_are_noticed():
    ((key, stored),) = with_checksums([row := (b"some key", b"some value")])
    whole = int.from_bytes(key + stored)
    chance = Random(1)

    def changed(*bits):
        spoiled = (whole ^ sum(1 << bit for bit in bits)).to_bytes(len(key + stored))
        return spoiled[: len(key)], spoiled[len(key) :]

    bits = range(8 * len(key + stored))
    for bit in bits:
        assert (is_sound(*changed(bit)), corrected(*changed(bit))) == (False, row)
        two = changed(*chance.sample(bits, 2))
        assert (is_sound(*two), corrected(*two)) == (False, None)


@pytest.fixture
def table(tmp_path):
    rows = LmdbRows(tmp_path, "async")
    rows.apply([(b"m", b"format"), *ROWS])
    yield rows
    rows.close()


def reopened(table):
    table.close()
    return LmdbRows(table.directory, "async")


def test_reads_are_those_of_a_database_without_checksums(table):
    for start in (b"", b"a", ROWS[0][0], b"key 101", ROWS[-1][0], b"m", b"z"):
        rows = [*ROWS, (b"m", b"format")]
        assert list(table.scan(start)) == [row for row in rows if row[0] >= start]
        assert list(table.scan(start, b"key 500")) == [row for row in rows if start <= row[0] < b"key 500"]
        assert not start or table.get(start) == dict(rows).get(start)


@pytest.mark.parametrize("bit", [0, 8 * 6 + 1, 8 * 6 + 2, 8 * 4 + 2], ids=["before", "duplicate", "after", "far"])
@pytest.mark.parametrize("read", [lambda table, key: [(key, table.get(key))], lambda t, k: list(t.scan(k, k + b"0"))])
def test_a_damaged_key_hides_no_row(table, read, bit):
    flip(table.directory, with_checksums(ROWS)[100], bit)
    noticed = []
    for row in ROWS:
        try:
            assert read(table, row[0]) == [row]
        except RowDamaged:
            noticed.append(row)
            table = reopened(table)
    table.close()
    assert ROWS[100] in noticed


@pytest.mark.parametrize("read", [lambda t: list(t.scan(b"")), lambda t: t.read_slice(b"", 1000, 1 << 20)])
def test_sound_rows_in_the_wrong_order_are_damage(table, read):
    one, other = (b"".join(row) for row in with_checksums(ROWS[10:12]))
    with (table.directory / "data.mdb").open("r+b") as file:
        data = file.read(1 << 16)
        file.seek(data.index(one))
        file.write(other)
        file.seek(data.index(other))
        file.write(one)
    with pytest.raises(RowDamaged):
        read(table)


@pytest.mark.parametrize("shift", [-1, 1])
@pytest.mark.parametrize("use", [lambda table, key: table.get(key), lambda table, key: table.apply([(key, b"new")])])
def test_a_damaged_key_above_the_rows_is_noticed(table, use, shift):
    """LMDB copies the first key of each page to the page above, where it has no checksum."""
    with (table.directory / "data.mdb").open("r+b") as file:
        data = file.read(1 << 16)
        branch = next(at for at in range(2 * PAGESIZE, len(data), PAGESIZE) if data[at + 10] == 1)
        first = next(at for at, (key, _) in enumerate(ROWS) if at > 3 and key in data[branch : branch + PAGESIZE])
        file.seek(data.index(ROWS[first][0], branch))
        file.write(ROWS[first + 3 * shift][0])
    with pytest.raises(RowDamaged):
        use(table, ROWS[first + 2 * shift][0] + b"!")


@pytest.mark.parametrize("bit", [8 * 4 + 1, 8 * 6 + 2, 8 * 4 + 2], ids=["smaller", "duplicate", "larger"])
def test_a_damaged_key_misleads_no_write(table, bit):
    """Whatever was written without an error is in place once the damage is gone, and so is the damaged row."""
    expected = dict(ROWS)
    chance = Random(bit)
    flip(table.directory, with_checksums(ROWS)[100], bit)
    for number in chance.sample(range(2 * len(ROWS)), 2 * len(ROWS)):
        change = {b"key %03d" % number: None if number % 10 == 2 else b"new"}
        try:
            table.apply(list(change.items()))
            expected |= change
        except RowDamaged:
            table = reopened(table)
    table.close()
    assert repair_objects(table.directory, can_repair=False)
    table = reopened(table)
    assert dict(table.scan(b"key", b"m")) == {key: value for key, value in expected.items() if value is not None}
    table.close()
