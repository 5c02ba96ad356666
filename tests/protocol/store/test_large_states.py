"""Versions that come piece by piece, too large to be held in memory: random walks with crashes, and a few cases."""

from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule, run_state_machine_as_test

from qunfs.protocol.model.history import ZERO, ZERO_TIMESTAMP, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.store import large_states as key_ranges
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.protocol.store.machine import GENESIS, OBJECTS, STATE, StoreMachine, differences, net, objects
from tests.support.records import method_at, timestamp

pytestmark = pytest.mark.full


OBJ = 7
STATES = ({b"a": b"1", b"b": b"2"}, {b"a": b"3"}, {b"c": b"4", b"d": b"5"}, {b"a": b"6", b"z": b"7"})


class BuildingMachine(StoreMachine):
    """The walk over plain copies, with versions that are built; which others go then is the store's business."""

    def follow(self, obj: int) -> None:
        model = self.models[obj]
        model.held = set(self.store.kept(obj)) - ({ZERO_TIMESTAMP} - model.held)
        assert model.recorded() <= model.held

    def trim(self, obj: int) -> None:
        self.follow(obj)

    def rest_soon(self, obj: int) -> None:
        """One that has several base ranges rests at once, with a checkpoint."""
        if not (self.store._known.get(obj) or self.store._load(obj)).apart:
            super().rest_soon(obj)

    def crash(self) -> None:
        super().crash()
        self.buildings: list[Any] = []

    def add_version(self, obj: int, lt: LogicalTimestamp, parent: LogicalTimestamp, redo: Any) -> None:
        super().add_version(obj, lt, parent, redo)
        self.follow(obj)

    def accept(self, obj: int, entries: Any) -> None:
        super().accept(obj, entries)
        self.follow(obj)

    @rule(obj=objects, redo=differences, time=st.integers(1, 12))
    def begin(self, obj: int, redo: dict[bytes, bytes | None], time: int) -> None:
        model = self.models[obj]
        lt = timestamp(time)
        genesis = model.state(ZERO_TIMESTAMP)
        state = model.states.get(lt) or {k: v for k, v in (genesis | redo).items() if v is not None}
        self.buildings.append((obj, lt, state, self.store.build(obj), net(genesis, state)))

    @precondition(lambda self: getattr(self, "buildings", None))
    @rule(which=st.integers(0, 9), keep=st.sampled_from([True, True, True, False]))
    def go_on(self, which: int, keep: bool) -> None:
        obj, lt, state, building, rows = self.buildings.pop(which % len(self.buildings))
        if not keep:
            self.store.give_up(building)
        elif rows:
            self.store.extend(building, rows[:1])
            self.buildings.append((obj, lt, state, building, rows[1:]))
        elif self.models[obj].states.get(lt, state) != state:
            self.store.give_up(building)
        else:
            model = self.models[obj]
            if not self.store.has_version(obj, lt):
                model.answers[lt] = b"built"
                model.states[lt] = state
            self.store.add_built(obj, lt, building, b"built")
            self.follow(obj)
            assert lt in model.held

    @rule(obj=objects, redo=differences, time=st.integers(1, 12))
    def build_whole(self, obj: int, redo: dict[bytes, bytes | None], time: int) -> None:
        """Begin, fill and finish a build.  Single steps hardly ever finish one that has rows."""
        self.begin(obj, redo, time)
        others = len(self.buildings) - 1
        while len(self.buildings) > others:
            self.go_on(others, keep=True)

    @rule()
    def nothing_is_left_over(self) -> None:
        for building in self.buildings:
            self.store.give_up(building[3])
        self.buildings = []
        for _ in range(30):
            self.store.checkpoint()
        self.commit()
        rows = self.medium.rows
        assert list(rows.scan(b"d", b"e")) == []
        base_ranges = {key[1:]: value for key, value in rows.scan(b"g", b"h")}
        key_ranges_used = {
            b"r" + obj.to_bytes(8, "big") for obj in OBJECTS if obj.to_bytes(8, "big") not in base_ranges
        }
        for packed in base_ranges.values():
            key_ranges_used |= {packed[:9], *[key_range for key_range, _, _ in key_ranges.unpack_base_ranges(packed)]}
        assert {key[:9] for key, _ in rows.scan(b"r", b"t")} <= key_ranges_used
        versions = {key[1:] for key, _ in rows.scan(b"v", b"w")}
        held = {(obj, lt) for obj, model in self.models.items() for lt in model.held - {ZERO_TIMESTAMP}}
        resting = {int.from_bytes(key[1:], "big") for key, _ in rows.scan(b"q", b"r")}
        assert versions == {obj.to_bytes(8, "big") + lt.pack() for obj, lt in held if obj not in resting}


@pytest.mark.pure
@pytest.mark.parametrize(("kind", "walks"), [("memory", 60), ("sync", 5), ("small", 15)])
def test_the_store_agrees_with_plain_copies(kind: str, walks: int, medium_of: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(key_ranges, "_CLEARED_ROWS", 2)
    monkeypatch.setattr(key_ranges, "_PENDING_BYTES", 5)
    machine = type("Machine", (BuildingMachine,), {"kind": kind, "medium_of": staticmethod(medium_of)})
    run_state_machine_as_test(
        machine, settings=settings(max_examples=walks, stateful_step_count=40, deadline=None, print_blob=True)
    )


def built(store: VersionStore, time: int, state: STATE) -> None:
    building = store.build(OBJ)
    for row in state.items():
        store.extend(building, [row])
        store.checkpoint()
    store.add_built(OBJ, timestamp(time), building, b"")


def accept(store: VersionStore, *times: int) -> None:
    records = [method_at(time, OBJ) if time else ZERO for time in times]
    store.set_history(OBJ, ReplicaHistory(records))


def test_a_half_built_version_is_nowhere_and_goes_away() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, {})
    store.extend(store.build(OBJ), STATES[0].items())
    store.checkpoint()
    assert list(rows.scan(b"s", b"t"))
    store = VersionStore(rows, {})
    assert store.kept(OBJ) == [ZERO_TIMESTAMP]
    assert store.list_objects(0, 10) == ([], False)
    store.checkpoint()
    assert [key for key, _ in rows.scan(b"")] == [b"m"]


def test_a_head_that_was_built_and_a_base_that_was_not() -> None:
    """Both have their state, also for who starts again, until the base has moved on."""
    rows = MemoryRows()
    store = VersionStore(rows, {})
    store.add_version(OBJ, timestamp(1), ZERO_TIMESTAMP, STATES[0], b"")
    accept(store, 0, 1)
    built(store, 5, STATES[1])
    accept(store, 1, 5)
    store.add_version(OBJ, timestamp(6), timestamp(5), {b"a": None, b"e": b"8"}, b"")
    for _ in range(2):
        assert dict(store.open(OBJ, timestamp(1)).scan()) == STATES[0]
        assert dict(store.open(OBJ, timestamp(5)).scan()) == STATES[1]
        assert dict(store.open(OBJ, timestamp(6)).scan()) == {b"e": b"8"}
        assert store.difference(OBJ, timestamp(1), timestamp(6), b"", 1 << 20)[0] == [
            (b"a", None),
            (b"b", None),
            (b"e", b"8"),
        ]
        assert store.list_objects(0, 10)[0] == [(OBJ, timestamp(5), True)]
        store.commit()
        store = VersionStore(rows, {})
    accept(store, 1)
    assert dict(store.open(OBJ, timestamp(1)).scan()) == STATES[0]
    accept(store, 5, 6)
    assert store.kept(OBJ) == [timestamp(6), timestamp(5), ZERO_TIMESTAMP]
    store.checkpoint()
    store.checkpoint()
    assert [key for key, _ in rows.scan(b"r", b"t")] == [b"s" + (1).to_bytes(8, "big") + b"e"]


def test_a_built_state_replaces_the_copy_of_a_small_one() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, {})
    store.add_version(OBJ, timestamp(1), ZERO_TIMESTAMP, {b"old": b"1"}, b"")
    accept(store, 1)
    store.checkpoint()
    built(store, 2, {b"new": b"2"})
    accept(store, 2)
    store.checkpoint()
    for one in (store, VersionStore(rows, {})):
        assert dict(one.open(OBJ, timestamp(2)).scan()) == {b"new": b"2"}


def test_what_is_fetched_in_vain_does_not_pile_up() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, GENESIS, Limits(versions_kept_per_object=2))
    for time in range(2, 20):
        built(store, time, STATES[time % 4])
    assert len(store.kept(OBJ)) <= 4
    accept(store, 0, 19)
    assert dict(store.open(OBJ, timestamp(19)).scan()) == STATES[3]


def test_a_directory_of_an_object_with_a_genesis(tmp_path: Path) -> None:
    store = VersionStore(MemoryRows(), GENESIS)
    building = store.build(1)
    store.extend(building, [(b"a", None), (b"z", b"1")])
    store.add_built(1, timestamp(3), building, b"")
    assert dict(store.open(1, timestamp(3)).scan()) == {b"c": b"genesis", b"z": b"1"}
    assert dict(store.open(1, ZERO_TIMESTAMP).scan()) == GENESIS[1]
