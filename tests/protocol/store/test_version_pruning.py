"""Idle objects, tombstones, final objects and the object counts, in each stored form and across crashes."""

import gc
import os
from dataclasses import replace

import pytest

from qunfs.protocol.model.errors import ObjectDamaged, ObjectReaped
from qunfs.protocol.model.history import ZERO_TIMESTAMP, ReplicaHistory, method
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import TOMBSTONE
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.store import object_cache
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.version_pruning import BYTES_PER_KEPT, LARGE_BYTES
from qunfs.protocol.store.version_tree import Version
from qunfs.protocol.store.versions import VersionStore
from tests.support.records import barrier_at, timestamp
from tests.support.versions import change

A = 2000
B = 3000
C = 2**64 - 1
END = {FINAL_KEY: (77).to_bytes(8, "big")}


def prove(store, obj):
    store.set_history(obj, ReplicaHistory((store.history(obj).head,)))


def seen(store, *objects):
    """All that the protocol needs."""
    histories = {obj: store.history(obj) for obj in objects}
    states = [list(store.open(obj, record.src).scan()) for obj, h in histories.items() for record in (h.base, h.head)]
    return histories, states, store.list_objects(0, 100), store.histories(0, 100), store.ended(0, 100)


def counted(store):
    told = store.object_counts()
    return told["live_objects"], told["dead_objects"], told["tombstones"], told["resting_objects"]


def kinds(rows):
    """The kinds of the rows that are about objects, one letter for each."""
    return b"".join(key[:1] for key, _ in rows.scan(b"d") if key != b"m").decode()


def size(rows):
    return sum(len(key) + len(value) for key, value in rows.scan(b"d"))


def test_an_object_rests_in_one_row_and_wakes_as_it_was(medium) -> None:
    store = VersionStore(medium.rows, {})
    for number in range(40):
        last = change(store, A, {b"k%d" % (number % 3): b"%d" % number, b"\x00d": b"told %d" % number}, b"%d" % number)
    change(store, B, {b"a": b"1"})
    before = seen(store, A, B)
    store.rest([A, B, C])
    assert (kinds(medium.rows), store._known, store._cached) == ("qq", {}, 0)
    for _ in range(2):
        assert (seen(store, A, B), counted(store), len(store.kept(A))) == (before, (2, 0, 0, 2), 3)
        assert store.answer(A, last) == b"39"
        store = VersionStore(medium.crash(), {})
    change(store, A, {b"k0": None})
    store.commit()
    after = seen(store, A, B)
    assert after[1][0] == before[1][1]
    for _ in range(2):
        assert (seen(store, A, B), counted(store)) == (after, (2, 0, 0, 1))
        store = VersionStore(medium.crash(), {})
    assert kinds(medium.rows).count("q") == 1


def test_who_uses_an_object_that_is_about_to_rest_finds_all_its_versions(medium) -> None:
    """The log may go on from any of them, and says nothing of the rest."""
    store = VersionStore(medium.rows, {})
    first, *_ = [change(store, A, {b"k": b"%d" % number}) for number in range(5)]
    store.checkpoint()
    store.rest_soon(A)
    store.add_version(A, timestamp(9), first, {b"late": b"1"}, b"")
    store.commit()
    kept = store.kept(A)
    assert counted(store) == (1, 0, 0, 0)
    store = VersionStore(medium.crash(), {})
    assert (store.kept(A), counted(store), len(kept)) == (kept, (1, 0, 0, 0), 7)


@pytest.mark.parametrize(("entries", "versions"), [(300, 2), (10_000, 8)])
def test_only_a_large_object_keeps_some_old_versions_at_rest(entries, versions) -> None:
    rows = MemoryRows()
    store = VersionStore(rows, {})
    change(store, A, {b"%d" % number: os.urandom(32) for number in range(entries)})
    for _ in range(30):
        change(store, A, {b"k": os.urandom(5000)})
    store.set_history(A, ReplicaHistory((*store.history(A).records, barrier_at(99, A))))
    before = seen(store, A)
    store.rest([A])
    assert kinds(rows).count("v") == versions
    assert (seen(VersionStore(rows, {}), A), counted(store), store.awake(0, 9)) == (before, (1, 0, 0, 1), ([], None))
    change(store, A, {b"k": None})
    assert counted(store) == (1, 0, 0, 0)


def test_a_removed_object_that_was_large_becomes_small() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, {})
    for _ in range(34):
        change(store, A, {b"xattr": os.urandom(60_000)})
    change(store, A, {b"xattr": None, **END})
    store.rest([A])
    assert size(rows) < 61_000  # the base has it
    prove(store, A)
    store.rest([A])
    assert size(rows) < 200


def test_old_versions_are_bounded_in_bytes_the_same_after_a_crash(medium) -> None:
    store = VersionStore(medium.rows, {}, replace(DEFAULT_LIMITS, versions_kept_per_object=8))
    for number in range(30):
        change(store, A, {b"xattr": os.urandom(5_000 * (number % 13))}, os.urandom(20_000 * (number % 2)))
        store.commit()
        kept = store.kept(A)
        if number % 3 == 0:
            store = VersionStore(medium.crash(), {}, replace(DEFAULT_LIMITS, versions_kept_per_object=8))
            assert store.kept(A) == kept
            records = [len(value) for _, value in medium.rows.scan(b"v", b"w")]
            assert sum(records[:-2]) <= 8 * BYTES_PER_KEPT
            assert len(records) >= min(number + 1, 4)


def test_a_large_object_keeps_more_versions_also_after_a_crash(medium) -> None:
    store = VersionStore(medium.rows, {})
    change(store, A, {b"large": bytes(LARGE_BYTES)})
    for _ in range(2):
        store.checkpoint()
        for number in range(600):
            for obj in (A, B):
                change(store, obj, {b"k": b"%d" % number})
        store.commit()
        kept = store.kept(A), store.kept(B)
        store = VersionStore(medium.crash(), {})
        assert (store.kept(A), store.kept(B)) == kept
    assert list(map(len, kept)) == [1024 + 3, 32 + 3]  # The history has two, and the initial version is always listed.
    assert store.difference(A, kept[0][-2], kept[0][0], b"", 999) == ([(b"k", b"599")], False)


def test_a_version_that_builds_on_an_extra_one_survives_a_crash(medium) -> None:
    store = VersionStore(medium.rows, {})
    change(store, A, {b"large": bytes(LARGE_BYTES)})
    store.checkpoint()
    for number in range(100):
        change(store, A, {b"k": b"%d" % number})
    store.add_version(A, timestamp(999), store.kept(A)[90], {b"late": b"1"}, b"")
    store.commit()
    assert VersionStore(medium.crash(), {}).open(A, timestamp(999)).get(b"k") == b"9"


@pytest.mark.parametrize(("value_bytes", "cached"), [(BYTES_PER_KEPT * 2, 150_000), (1, 30)], ids=["disk", "cache"])
def test_a_large_object_keeps_no_more_versions_than_there_is_space_for(value_bytes, cached) -> None:
    store = VersionStore(MemoryRows(), {}, cached_versions=cached)
    head = change(store, A, {b"large": bytes(LARGE_BYTES)})
    for number in range(100):
        store.add_version(A, timestamp(100 + number), head, {b"k": bytes(value_bytes)}, b"")
    assert len(store.kept(A)) <= 32 + 4


def built(store, obj, finish):
    building = store.build(obj)
    store.extend(building, [(b"%d" % number, b"v") for number in range(100)])
    if finish:
        store.add_built(obj, timestamp(50), building, b"")
    return building


def damaged(store):
    store.checkpoint()
    store._damage(A)


def in_another_base_range(store):
    built(store, A, True)
    store.set_history(A, ReplicaHistory((method(timestamp(50), (A,), (ZERO_TIMESTAMP,)),)))


STATES = {
    "waiting": lambda store: None,
    "written": lambda store: store.checkpoint(),
    "at rest": lambda store: store.rest([A]),
    "about to rest": lambda store: (store.checkpoint(), store.rest_soon(A)),
    "woken": lambda store: (store.rest([A]), prove(store, A)),
    "large": lambda store: (change(store, A, {b"%d" % n: os.urandom(9) for n in range(3000)}), store.rest([A])),
    "damaged": damaged,
    "marked as damaged": lambda store: (damaged(store), store.commit()),
    "being built": lambda store: (built(store, A, False), store.checkpoint()),
    "with a ground": lambda store: built(store, A, True),
    "with a stored ground": lambda store: (built(store, A, True), store.checkpoint(), store._evict(A)),
    "on other ground": in_another_base_range,
}


@pytest.mark.full
@pytest.mark.parametrize("medium", ["memory", "async"], indirect=True)
@pytest.mark.parametrize("state", STATES)
def test_a_tombstone_is_all_that_is_left(medium, state) -> None:
    store = VersionStore(medium.rows, {})
    change(store, A, {b"a": b"1"})
    change(store, A, {b"a": None, **END})
    STATES[state](store)
    store.history(B)
    for obj in (A, B, A):
        store.reap(obj)
    store.commit()
    for _ in range(3):
        for obj in (A, B):
            for use in (store.history, store.kept, store.build, lambda obj, s=store: s.open(obj, ZERO_TIMESTAMP)):
                with pytest.raises(ObjectReaped):
                    use(obj)
        store.rest_soon(A)
        assert store.histories(0, 2) == ([(A, TOMBSTONE), (B, TOMBSTONE)], False)
        assert (store.list_objects(0, 9), store.ended(0, 9), store.damaged) == (([], False), ([], False), set())
        assert counted(store) == (0, 0, 2, 0)
        store = VersionStore(medium.crash(), {})
        store.reap(A)
        store.checkpoint()
    count_of_marks = "n" if state == "marked as damaged" else ""
    assert kinds(medium.rows) == count_of_marks + "zz"


def test_reaping_is_logged_and_takes_no_checkpoint() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, {})
    store.reap(A)
    store.commit()
    assert (len(rows.recovered()), kinds(rows)) == (1, "")


def test_pages_of_histories_join_up_over_all_kinds() -> None:
    store = VersionStore(MemoryRows(), {})
    for obj in range(10, 30):
        change(store, obj, {b"a": b"1"})
    wires = {obj: store.history(obj).wire if obj % 3 else TOMBSTONE for obj in range(10, 30)}
    store.rest(range(10, 30, 2))
    for obj in range(12, 30, 3):
        store.reap(obj)
        if obj == 18:
            store.checkpoint()
    found = [(0, b"")]
    more = True
    while more:
        page, more = store.histories(found[-1][0], 3)
        found += page
    assert found[1:] == list(wires.items())
    assert [listed.obj for listed in store.list_objects(0, 99)[0]] == [obj for obj in wires if obj % 3]


def test_final_heads_are_listed_wherever_they_lie(medium) -> None:
    store = VersionStore(medium.rows, {})
    for obj in (A, B, C, 5):
        change(store, obj, {b"a": b"1"})
    for obj in (A, B, C):
        change(store, obj, END)
    for step in (store.commit, store.checkpoint, lambda: store.rest([A, C]), lambda: prove(store, A)):
        step()
        assert (store.ended(0, 2), store.ended(B, 2)) == (([(A, 77), (B, 77)], True), ([(C, 77)], False))
        assert counted(store)[:2] == (1, 3)
    for obj in (B, C):  # the removal has lost
        store.set_history(obj, ReplicaHistory((store.history(obj).base,)))
    store.commit()
    for _ in range(2):
        assert (store.ended(0, 1), counted(store)) == (([(A, 77)], False), (3, 1, 0, 0))
        store = VersionStore(medium.crash(), {})


def test_a_final_state_that_was_fetched_in_parts_is_listed() -> None:
    store = VersionStore(MemoryRows(), {})
    building = store.build(A)
    store.extend(building, END.items())
    store.add_built(A, timestamp(50), building, b"")
    store.commit()
    assert store.ended(0, 9) == ([], False)
    store.set_history(A, ReplicaHistory((method(timestamp(50), (A,), (ZERO_TIMESTAMP,)),)))
    store.rest([A])
    assert (store.ended(0, 9), counted(store)) == (([(A, 77)], False), (0, 1, 0, 1))


def test_an_object_that_came_in_parts_is_read_anew_after_it_was_to_rest(medium) -> None:
    """What was held of it before it existed must not come back: that would be changed beside the rows that wait."""
    store = VersionStore(medium.rows, {})
    building = store.build(A)
    store.extend(building, [(b"a", b"1")])
    store.add_built(A, timestamp(50), building, b"")
    store.set_history(A, ReplicaHistory((method(timestamp(50), (A,), (ZERO_TIMESTAMP,)),)))
    change(store, A, {b"a": b"2"})
    store.checkpoint()
    store.rest_soon(A)
    last = change(store, A, {b"a": b"3"})
    store.checkpoint()
    store = VersionStore(medium.crash(), {})
    assert (store.history(A).head.lt, store.open(A, last).get(b"a"), counted(store)) == (last, b"3", (1, 0, 0, 0))


def test_a_spoilt_row_of_a_resting_object_is_damage() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, {})
    change(store, A, {b"a": b"1"})
    store.rest([A])
    ((key, row),) = rows.scan(b"q", b"r")
    rows.put(key, row[: len(row) // 2])
    assert store.histories(0, 9) == ([(A, b"")], False)
    with pytest.raises(ObjectDamaged):
        store.history(A)
    assert store.damaged == {A}


def test_an_answer_that_ends_a_new_value_is_not_stored_again() -> None:
    rows = MemoryRows()
    answer = os.urandom(5000)
    store = VersionStore(rows, {})
    lt = change(store, A, {b"a": b"1", b"any key": b"any front" + answer, b"z": b"2"}, answer)
    store.checkpoint()
    assert [value.count(answer) for _, value in rows.scan(b"v", b"w")] == [1]
    for _ in range(3):
        change(store, A, {b"any key": os.urandom(5009)})
        assert store.answer(A, lt) == answer


def test_what_leaves_the_cache_is_freed_without_a_search_for_garbage() -> None:
    store = VersionStore(MemoryRows(), {}, cached_versions=30)
    gc.collect()
    before = sum(isinstance(thing, Version) for thing in gc.get_objects())
    gc.disable()
    try:
        for obj in range(1, 200):
            for _ in range(obj % 5 + 1):
                change(store, obj, {b"a": b"1"})
            store.commit()
            if obj % 3 == 0:
                store.reap(obj)
            elif obj % 7 == 0:
                store.rest([obj])
        store.checkpoint()
        assert sum(isinstance(thing, Version) for thing in gc.get_objects()) - before <= 30
    finally:
        gc.enable()


@pytest.mark.pure
def test_reading_many_objects_at_rest_fills_the_cache_no_further_than_its_bound(monkeypatch) -> None:
    monkeypatch.setattr(object_cache, "CACHED_OBJECTS", 10)
    store = VersionStore(MemoryRows(), {})
    heads = {obj: change(store, obj, {b"a": b"%d" % obj}) for obj in range(1, 50)}
    store.rest(heads)
    for obj, head in heads.items():
        assert store.open(obj, head).get(b"a") == b"%d" % obj
    assert len(store._known) == 10


def restarted_with(objects):
    """Return a store with nothing cached, and the heads of its objects."""
    rows = MemoryRows()
    store = VersionStore(rows, {})
    heads = {obj: change(store, obj, {b"a": b"%d" % obj}) for obj in objects}
    store.rest(heads)
    return VersionStore(rows, {}), heads


def test_a_scan_leaves_only_the_objects_that_were_loaded_twice_in_the_cache() -> None:
    size = object_cache.PROBATION_OBJECTS
    store, heads = restarted_with(range(1, 4 * size))
    hot = range(1, 10)
    scanned = range(10, 4 * size)
    for obj in (*hot, *scanned[:size], *hot, *scanned[size:]):
        assert store.open(obj, heads[obj]).get(b"a") == b"%d" % obj
    assert set(store._known) == {*hot, *scanned[-size:]}


def test_an_update_survives_a_scan_between_its_read_and_its_write() -> None:
    store, heads = restarted_with(range(1, 2 * object_cache.PROBATION_OBJECTS))
    state = store.open(1, heads[1])
    state.put(b"b", b"new")
    changed = change(store, 2, {b"a": b"changed"})
    for obj in list(heads)[2:]:
        store.history(obj)
    assert (1 in store._known, 2 in store._known) == (False, True)
    later = timestamp(99)
    store.add_version(1, later, heads[1], state, b"")
    assert dict(store.open(1, later).scan()) == {b"a": b"1", b"b": b"new"}
    assert store.open(2, changed).get(b"a") == b"changed"
