"""A Hypothesis state machine that compares the versioned store with plain copies of every version."""

import tempfile
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from qunfs.protocol.model.errors import VersionMissing
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    Candidate,
    LogicalTimestamp,
    ReplicaHistory,
    method,
)
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.store.versions import VersionStore
from tests.support.records import barrier_at, timestamp

KEPT = 3
OBJECTS = (1, 7, 2**64 - 1)
GENESIS = {1: {b"a": b"genesis", b"c": b"genesis"}}
STATE = dict[bytes, bytes]
keys = st.sampled_from([b"\x00", FINAL_KEY, b"a", b"a\x00", b"b", b"c", b"\xff", b"\xff" * 480])
values = st.one_of(st.sampled_from([b"", b"1", b"genesis"]), st.builds(bytes, st.just(20_000)))
differences = st.dictionaries(keys, st.none() | values, max_size=4)
objects = st.sampled_from([*OBJECTS, *OBJECTS[:1] * 4])


@dataclass
class Model:
    """One object, the obvious way."""

    genesis: STATE
    history: ReplicaHistory = ZERO_HISTORY
    states: dict[LogicalTimestamp, STATE] = field(default_factory=dict)
    answers: dict[LogicalTimestamp, bytes] = field(default_factory=dict)
    held: set[LogicalTimestamp] = field(default_factory=lambda: {ZERO_TIMESTAMP})

    def state(self, lt: LogicalTimestamp) -> STATE:
        return self.genesis if lt == ZERO_TIMESTAMP else self.states[lt]

    def recorded(self) -> set[LogicalTimestamp]:
        return {record.lt for record in self.history.records if not record.lt.barrier}

    def collect(self, spared: set[LogicalTimestamp]) -> None:
        others = sorted(self.held - self.recorded() - spared)
        self.held -= set(others[: max(len(others) - KEPT, 0)])

    def kept(self) -> list[LogicalTimestamp]:
        head = self.history.head.lt
        return [head, *sorted((self.held | {ZERO_TIMESTAMP}) - {head}, reverse=True)]


def net(base: STATE, target: STATE) -> list[tuple[bytes, bytes | None]]:
    return [(key, target.get(key)) for key in sorted(base | target) if base.get(key) != target.get(key)]


class StoreMachine(RuleBasedStateMachine):
    medium_of = None
    kind = "memory"
    weighs = False
    """Whether the bound on the bytes of old versions is within reach."""

    @initialize()
    def start(self) -> None:
        self.directory = tempfile.TemporaryDirectory()
        self.medium = self.medium_of(self.kind, Path(self.directory.name) / "data")
        self.models = {obj: Model(GENESIS.get(obj, {})) for obj in OBJECTS}
        self.committed = deepcopy(self.models)
        self.crash()

    def teardown(self) -> None:
        if hasattr(self, "medium"):
            self.medium.close()
            self.directory.cleanup()

    @rule()
    def commit(self) -> None:
        self.store.commit()
        self.committed = deepcopy(self.models)

    @rule()
    def crash(self) -> None:
        """A new process comes to what is there."""
        rows = self.medium.crash()
        self.models = deepcopy(self.committed)
        self.store = VersionStore(rows, GENESIS, Limits(versions_kept_per_object=KEPT), cached_versions=6)

    @rule(obj=objects, redos=st.lists(differences, min_size=1, max_size=6), data=st.data())
    def add_versions(self, obj: int, redos: list[dict[bytes, bytes | None]], data: st.DataObject) -> None:
        for redo in redos:
            lt = timestamp(data.draw(st.integers(1, 12)), client=data.draw(st.integers(1, 2)))
            self.add_version(obj, lt, data.draw(st.sampled_from(self.models[obj].kept())), redo)

    def add_version(
        self, obj: int, lt: LogicalTimestamp, parent: LogicalTimestamp, redo: dict[bytes, bytes | None]
    ) -> None:
        model = self.models[obj]
        if lt in model.states:
            # a timestamp stands for one operation on one state: it comes back with the state it had
            redo = dict(net(model.state(parent), model.states[lt])) | {b"absent": None}
        answer = str(lt).encode()
        self.store.add_version(obj, lt, parent, redo, answer)
        if lt not in model.held:
            after = model.state(parent) | redo
            model.states[lt] = {key: value for key, value in after.items() if value is not None}
            model.answers[lt] = answer
            model.held.add(lt)
            model.collect({lt, parent})

    @rule(obj=objects, data=st.data())
    def set_history(self, obj: int, data: st.DataObject) -> None:
        model = self.models[obj]
        choice = data.draw(st.sets(st.sampled_from(sorted(model.held)), min_size=1, max_size=2))
        barriers = data.draw(st.sets(st.integers(31, 33), max_size=1))
        records = [self.record(obj, lt) for lt in sorted(choice)]
        self.accept(obj, records + [self.barrier(obj, time) for time in sorted(barriers)])

    @rule(obj=objects, redo=differences)
    def update(self, obj: int, redo: STATE) -> None:
        """The way it goes when nobody contends."""
        model = self.models[obj]
        head = model.history.head
        lt = timestamp(max(model.held).time + 1)
        if lt in model.states:
            return
        view = self.store.open(obj, head.lt)
        for key, value in redo.items():
            view.delete(key) if value is None else view.put(key, value)
        assert sorted(view.changes().items()) == net(model.state(head.lt), dict(view.scan()))
        model.states[lt] = dict(view.scan())
        model.answers[lt] = bytes(10 + lt.time)  # which a large value ends with
        self.store.add_version(obj, lt, head.lt, view, model.answers[lt])
        model.held.add(lt)
        model.collect({lt, head.lt})
        self.accept(obj, [head, self.record(obj, lt)])

    @rule(obj=objects, is_sure=st.booleans())
    def rest(self, obj: int, is_sure: bool) -> None:
        """Unless it is sure to, the object is used again before it comes to rest."""
        model = self.models[obj]
        if not is_sure:
            self.rest_soon(obj)
            return
        self.store.rest([obj])
        self.trim(obj)
        for lt in model.held - {ZERO_TIMESTAMP}:
            if self.store.answer(obj, lt) == b"":
                assert not any(value.endswith(model.answers[lt] or b"none") for value in model.state(lt).values())
                model.answers[lt] = b""
        self.committed = deepcopy(self.models)

    def rest_soon(self, obj: int) -> None:
        self.store.rest_soon(obj)

    def trim(self, obj: int) -> None:
        self.models[obj].held = self.models[obj].recorded()

    @rule(obj=objects)
    def ask_for_what_is_gone(self, obj: int) -> None:
        model = self.models[obj]
        for lt in [lt for lt in model.states if lt not in model.held]:
            assert not self.store.has_version(obj, lt)
            assert self.store.answer(obj, lt) is None
            with pytest.raises(VersionMissing):
                self.store.open(obj, lt)

    @rule(obj=objects, limit_bytes=st.sampled_from([0, 2, 10, 500, 1 << 20]))
    def differences(self, obj: int, limit_bytes: int) -> None:
        model = self.models[obj]
        for base, target in product(model.kept(), repeat=2):
            expected = net(model.state(base), model.state(target))
            got = []
            after = b""
            more = True
            while more:
                part, more = self.store.difference(obj, base, target, after, limit_bytes)
                assert part or not more
                assert sum(len(key) + len(value or b"") for key, value in part[:-1]) < max(limit_bytes, 1)
                got += part
                after = part[-1][0] if part else b""
            assert got == expected

    def accept(self, obj: int, entries: list[Candidate]) -> None:
        model = self.models[obj]
        history = ReplicaHistory(entries)
        self.store.set_history(obj, history)
        model.history = history
        if ZERO_TIMESTAMP not in model.recorded():
            model.held.discard(ZERO_TIMESTAMP)
        model.collect(set())
        if self.weighs:  # some of the oldest may go; that the same do after a crash is what counts
            old = sorted(lt for lt in model.held if lt < history.base.lt)
            model.held -= set(old[: len(model.held - set(self.store.kept(obj)))])

    def record(self, obj: int, lt: LogicalTimestamp) -> Candidate:
        return ZERO if lt == ZERO_TIMESTAMP else method(lt, (obj,), (ZERO_TIMESTAMP,))

    def barrier(self, obj: int, time: int) -> Candidate:
        return barrier_at(time + 1000, obj)

    @invariant()
    @precondition(lambda self: hasattr(self, "store"))
    def everything_agrees(self) -> None:
        heads = {obj: model.state(model.history.head.lt) for obj, model in self.models.items()}
        ended = [(obj, int.from_bytes(head[FINAL_KEY][:8], "big")) for obj, head in heads.items() if FINAL_KEY in head]
        assert self.store.ended(0, 9) == (ended, False)
        counts = self.store.object_counts()
        assert counts["dead_objects"] == len(ended)
        assert counts["live_objects"] + len(ended) == len(self.store.list_objects(0, 9)[0])
        for obj, model in self.models.items():
            assert self.store.history(obj) == model.history
            assert self.store.kept(obj) == model.kept()
            for lt in model.kept():
                assert self.store.has_version(obj, lt)
                view = self.store.open(obj, lt)
                state = model.state(lt)
                assert list(view.scan(b"")) == sorted(state.items())
                assert list(view.scan(b"a\x00", b"c")) == [
                    (key, state[key]) for key in sorted(state) if b"a\x00" <= key < b"c"
                ]
                assert all(view.get(key) == value for key, value in state.items())
                assert view.get(b"nowhere") is None
                assert self.store.answer(obj, lt) == model.answers.get(lt)

    @rule()
    def nothing_is_left_over(self) -> None:
        self.store.checkpoint()
        self.committed = deepcopy(self.models)
        rows = self.medium.rows
        resting = {int.from_bytes(key[1:], "big") for key, _ in rows.scan(b"q", b"r")}
        plain = {obj: model for obj, model in self.models.items() if obj not in resting}
        trimmed = [key for key, header in rows.scan(b"o", b"p") if header.startswith(b"\xff")]
        assert self.store.object_counts()["resting_objects"] == len(resting) + len(trimmed)
        versions = {key[1:] for key, _ in rows.scan(b"v", b"w")}
        assert versions == {
            obj.to_bytes(8, "big") + lt.pack() for obj, model in plain.items() for lt in model.held - {ZERO_TIMESTAMP}
        }
        assert {key[1:]: value for key, value in rows.scan(b"r", b"s")} == {
            obj.to_bytes(8, "big") + key: value
            for obj, model in plain.items()
            for key, value in model.state(model.history.head.lt).items()
        }
