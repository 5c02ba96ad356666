"""The list of all objects that a store holds, wherever they lie at the moment."""

import pytest

from qunfs.protocol.model.history import ZERO_TIMESTAMP, method
from qunfs.protocol.model.messages import Listed
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.support.records import history_of, timestamp

ROOT = 1
GENESIS = {ROOT: {b"mode": b"0755"}}
LAST = 2**64 - 1


def make(store: VersionStore, obj: int, time: int = 1, **rows: bytes | None) -> None:
    """One more version of an object, whose key ``protocol`` methods do not see."""
    parent = store.history(obj).head.lt
    redo = {b"\x00" + key.encode() if key == "protocol" else key.encode(): value for key, value in rows.items()}
    store.add_version(obj, timestamp(time), parent, redo, b"")
    store.set_history(obj, history_of(method(timestamp(time), (obj,), (parent,))))


def test_objects_are_listed_in_order_wherever_they_lie() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, GENESIS)
    for obj in (9, 5, LAST):
        make(store, obj, a=b"1")
    store.checkpoint()
    for obj in (7, ROOT):
        make(store, obj, a=b"1")
    make(store, 5, 2, a=b"2")
    expected = [(ROOT, 1), (5, 2), (7, 1), (9, 1), (LAST, 1)]
    for _ in range(2):
        listed, more = store.list_objects(0, 10)
        assert listed == [Listed(obj, timestamp(time), True) for obj, time in expected]
        assert not more
        store.checkpoint()
    assert VersionStore(rows, GENESIS).list_objects(0, 10) == (listed, False)
    assert store.list_objects(LAST - 1, 10) == ([Listed(LAST, timestamp(1), True)], False)


@pytest.mark.parametrize("most", [1, 2, 3, 5, 6])
def test_pages_join_up(most: int) -> None:
    store = VersionStore(MemoryRows(), GENESIS)
    for obj in range(10, 20):
        make(store, obj, a=b"1")
        if obj == 15:
            store.checkpoint()
    found = []
    after = 0
    more = True
    while more:
        page, more = store.list_objects(after, most)
        assert len(page) <= most
        found += [listed.obj for listed in page]
        after = found[-1]
    assert found == list(range(10, 20))


def test_an_object_without_a_state_that_methods_see_is_not_present() -> None:
    """So are deleted ones: what remembers their last answers stays."""
    store = VersionStore(MemoryRows(), GENESIS)
    make(store, 5, a=b"1", protocol=b"kept")
    make(store, 6, protocol=b"only")
    for _ in range(2):
        assert [listed.present for listed in store.list_objects(0, 9)[0]] == [True, False]
        store.checkpoint()
    make(store, 5, 2, a=None)
    for _ in range(2):
        assert store.list_objects(0, 9)[0] == [Listed(5, timestamp(2), False), Listed(6, timestamp(1), False)]
        store.checkpoint()


def test_a_version_that_nothing_was_accepted_on_yet_is_no_version() -> None:
    store = VersionStore(MemoryRows(), GENESIS)
    store.add_version(5, timestamp(1), ZERO_TIMESTAMP, {b"a": b"1"}, b"")
    for _ in range(2):
        assert store.list_objects(0, 9) == ([Listed(5, ZERO_TIMESTAMP, False)], False)
        store.checkpoint()


def test_listing_takes_nothing_into_memory() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, GENESIS)
    for obj in range(10, 20):
        make(store, obj, a=b"1")
    store.checkpoint()
    fresh = VersionStore(rows, GENESIS)
    assert len(fresh.list_objects(0, 20)[0]) == 10
    assert not fresh._known


def test_a_damaged_object_is_left_out() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, GENESIS)
    for obj in (5, 6, 7):
        make(store, obj, a=b"1")
    store.checkpoint()
    rows.put(b"o" + (5).to_bytes(8, "big"), b"short")
    store = VersionStore(rows, GENESIS)
    assert [listed.obj for listed in store.list_objects(0, 1)[0]] == [6]
    assert store.damaged == {5}
    assert [listed.obj for listed in store.list_objects(0, 9)[0]] == [6, 7]
