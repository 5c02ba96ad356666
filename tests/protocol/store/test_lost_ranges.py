"""The notes of lost ranges and of damage marks, as protocol 18 stores them."""

import pytest

from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import ZERO_HISTORY
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.lost_ranges import pack_ranges
from qunfs.protocol.store.versions import VersionStore
from tests.support.every_row import GENESIS, update

STORED = bytes.fromhex("0000000000000010 0000000000000020 0000000000000100 0000000000000100")


def test_ranges_are_sorted_and_joined():
    assert pack_ranges([(256, 256), (20, 32), (16, 24), (17, 18)]) == STORED


def test_only_ids_without_rows_in_a_range_are_refused_and_they_leave_no_mark():
    rows = MemoryRows()
    store = VersionStore(rows, GENESIS)
    update(store, 20, {b"name": b"kept"})
    store.checkpoint()
    rows.apply([(b"nlost ranges", STORED)])
    store = VersionStore(rows, GENESIS)
    for obj in (16, 32, 256):
        with pytest.raises(ObjectDamaged):
            store.history(obj)
    assert [store.history(obj) == ZERO_HISTORY for obj in (15, 20, 33)] == [True, False, True]
    assert not store.damaged


def test_marks_are_counted():
    rows = MemoryRows()
    store = VersionStore(rows, GENESIS)
    store._damage(7)
    store.commit()
    assert rows.get(b"ndamage marks") == b"1"
    store.erase_damaged([7])
    assert rows.get(b"ndamage marks") == b"0"
