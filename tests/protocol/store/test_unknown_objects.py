"""Whoever asks for objects that nobody has made leaves nothing behind."""

import pytest

from qunfs.protocol.model.errors import VersionMissing
from qunfs.protocol.model.history import ZERO_HISTORY, ZERO_TIMESTAMP, method
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.support.records import history_of, timestamp

FIRST = 1 << 40
LT = timestamp(1)


@pytest.fixture
def store() -> VersionStore:
    return VersionStore(MemoryRows(), {1: {b"mode": b"0755"}})


def ask(store: VersionStore, obj: int) -> None:
    assert store.history(obj) is ZERO_HISTORY
    assert store.kept(obj) == [ZERO_TIMESTAMP]
    assert not store.has_version(obj, LT)
    assert list(store.open(obj, ZERO_TIMESTAMP).scan()) == []
    with pytest.raises(VersionMissing):
        store.open(obj, LT)


@pytest.mark.full
def test_asking_for_unknown_objects_fills_no_memory(store: VersionStore) -> None:
    before = len(store._known), len(store._eviction_queue), store._cached
    for obj in range(FIRST, FIRST + 10_000):
        ask(store, obj)
    assert (len(store._known), len(store._eviction_queue), store._cached) == before
    assert len(store._nonexistent) < 100


def test_an_unknown_object_can_be_made_while_others_are_asked_for(store: VersionStore) -> None:
    state = store.open(FIRST, ZERO_TIMESTAMP)
    state.put(b"a", b"1")
    for obj in range(FIRST + 1, FIRST + 1000):
        ask(store, obj)
    store.add_version(FIRST, LT, ZERO_TIMESTAMP, state, b"done")
    for obj in range(FIRST + 1, FIRST + 1000):
        ask(store, obj)
    store.set_history(FIRST, history_of(*ZERO_HISTORY.records, method(LT, (FIRST,), (ZERO_TIMESTAMP,))))
    store.commit()
    assert dict(store.open(FIRST, LT).scan()) == {b"a": b"1"}
    assert store.answer(FIRST, LT) == b"done"
    assert store._cached == len(store._known[FIRST].tree.held)
