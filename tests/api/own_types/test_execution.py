"""What a replica makes of a call of a user's method, without processes."""

import os

import pytest

from qunfs.api.own_types import execution, time_limit
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome, register
from qunfs.api.own_types.object_type import ObjectType
from qunfs.api.own_types.values import packed, unpacked
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT, is_valid
from qunfs.objects.own_type_ids import OWN_TYPE, id_of, is_own
from qunfs.protocol.model.errors import LocalError, ObjectDamaged
from qunfs.protocol.model.lease import is_lease_object
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import GROUP, VOID, Code, Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.replica.execution import run_method, run_update
from qunfs.protocol.store.interface import MemoryRows, Overlay
from tests.support import shelf
from tests.support.programs import TIMEOUT_S

pytestmark = [pytest.mark.full, pytest.mark.sigalrm, pytest.mark.pure]

VERSION = shelf.shelf.version
X = id_of("shelf", "x")
METHODS = Registry()
for each in shelf.shelf.methods.values():
    register(METHODS, each)


@pytest.fixture(autouse=True)
def _no_method_is_slow(monkeypatch):
    """Keep a pause of this process from counting as a slow method.  Tests of the limits set their own."""
    monkeypatch.setattr(time_limit, "SECONDS_MAX", TIMEOUT_S)
    monkeypatch.setattr(execution, "_SLOW_S", TIMEOUT_S)


def operation_of(called, args, expected=b"", name="x", obj=X, token=None, since=0):
    token = token or os.urandom(TOKEN_BYTES)
    argument = pack(CallArgument(name, packed([list(args), {}], "arguments"), token, expected, since))
    return Operation((obj,), (OWN_TYPE,), called, VERSION, argument, Credentials(0, 0))


class Stored:
    def __init__(self, rows=None):
        self.view = Overlay(rows or MemoryRows(), b"r", {})

    def run(self, called, *what, **where):
        operation = operation_of(called, *what, **where)
        return run_method(METHODS.find(called, VERSION), operation, {operation.objects[0]: self.view})

    def trial(self, method, *args, **where):
        return CallOutcome(*unpacked(self.run(method.trial, args, **where).answer))

    def call(self, method, *args):
        outcome = self.trial(method, *args)
        assert outcome.error == ""
        if outcome.pending:
            assert self.run(method.commit, args, outcome.pending, since=outcome.updates).effective
        return unpacked(outcome.result)


def test_the_state_is_like_a_dict_in_the_order_of_its_keys():
    stored = Stored()
    value = {1: [None, True, -1.5, "é", b"\0"], "": {}}
    for key in ("z", "\0t", "", "b"):
        stored.call(shelf.put, key, value)
    assert stored.call(shelf.swap, "z", "a") == [["", "\0t", "a", "b"], 4, False]
    assert [stored.call(shelf.append, item) for item in "pq"] == [1, 2]
    assert stored.call(shelf.contents) == {"": value, "\0t": value, "a": value, "b": value, "items": ["p", "q"]}
    stored.call(shelf.clear)
    assert stored.call(shelf.contents) == {}


@pytest.mark.parametrize(
    ("how", "error"),
    [
        ("raise", "ZeroDivisionError: division by zero (line "),
        ("exit", "SystemExit: 3"),
        ("recurse", "RecursionError"),
        ("spin", "TooSlow"),
        ("spin in the store", "TooSlow"),
        ("spin and catch all", "TooSlow"),
        ("return a set", "TypeError: the result cannot be packed"),
        ("store a huge number", "TypeError: state['n'] cannot be packed"),
        ("store too much", "ValueError: it changes 300,0"),
        ("return too much", "ValueError: the result takes 70,005 bytes"),
        ("use a number as key", "TypeError: a key of the state is a str, not int"),
    ],
)
def test_a_broken_rule_is_an_answer_and_changes_nothing(how, error, monkeypatch):
    if error == "TooSlow":
        monkeypatch.setattr(time_limit, "SECONDS_MAX", 0.01)
    stored = Stored()
    run = stored.run(shelf.misbehave.commit, [how])
    assert CallOutcome(*unpacked(run.answer)).error.startswith(error)
    assert (run.effective, stored.view.writes) == (False, {})


def test_a_commit_that_comes_again_is_recognised_or_left_open_but_never_run(monkeypatch):
    monkeypatch.setattr(execution, "TOKENS_KEPT", 3)
    stored = Stored()
    token = bytes(TOKEN_BYTES)
    commit = (shelf.put.commit, ["a", 0], stored.trial(shelf.put, "a", 0).pending)
    assert stored.run(*commit, token=token).effective
    outcomes = []
    for value in (1, 2, 3):
        stored.call(shelf.put, "a", value)
        outcomes.append(CallOutcome(*unpacked(stored.run(*commit, token=token).answer)))
        assert stored.call(shelf.contents) == {"a": value}
    assert outcomes[:2] == [CallOutcome(0)] * 2
    assert outcomes[2].is_open


def test_a_slow_method_runs_once_for_all_requests_of_a_call_on_one_state(monkeypatch):
    monkeypatch.setattr(execution, "_SLOW_S", 0)
    stored = Stored()
    rival = Stored()
    token = os.urandom(TOKEN_BYTES)
    before = shelf.calls
    stored.call(shelf.put, "items", [])
    rival.call(shelf.put, "items", [0])
    (outcome,) = {stored.trial(shelf.dawdle, 0, token=token) for _ in range(3)}
    assert stored.run(shelf.dawdle.commit, [0], outcome.pending, token=token, since=1).effective
    assert (unpacked(outcome.result), shelf.calls - before) == (1, 1)
    assert unpacked(rival.trial(shelf.dawdle, 0, token=token).result) == 2


def test_a_tuple_is_refused_and_does_not_come_back_as_a_list():
    stored = Stored()
    stored.call(shelf.put, "a")
    assert "tuple" in stored.trial(shelf.take, "a").error


def test_a_query_cannot_change_the_state():
    assert "must not change" in Stored().trial(shelf.sneak).error
    assert METHODS.find(shelf.sneak.commit, VERSION) is None


@pytest.mark.parametrize("how", ["answer at random", "count its calls"])
def test_an_update_is_accepted_only_with_the_result_and_the_changes_of_its_trial(how):
    stored = Stored()
    run = stored.run(shelf.misbehave.commit, [how], stored.trial(shelf.misbehave, how).pending)
    assert not run.effective
    assert list(stored.view.scan(b"\1")) == []


@pytest.mark.parametrize("obj", [ROOT, id_of("shelf", "y"), id_of("other", "x")])
def test_a_method_runs_on_no_object_but_that_of_its_type_and_name(obj):
    stored = Stored()
    expected = Stored().trial(shelf.put, "a").pending
    assert stored.run(shelf.put.commit, ["a"], expected, obj=obj).code is Code.BAD_ARGUMENT
    assert stored.view.writes == {}


def test_a_group_leaves_replicas_alike_whether_or_not_they_have_the_type():
    root = Credentials(0, 0)
    own = operation_of(shelf.put.commit, ["a"], Stored().trial(shelf.put, "a").pending)
    members = (Operation((ROOT,), ("dir",), VOID, PROTOCOL, pack(None), root), own)
    group = Operation((ROOT, X), ("dir", OWN_TYPE), GROUP, PROTOCOL, b"", root, home=ROOT, sequence=1, members=members)
    written = []
    for registry in (METHODS, Registry()):
        views = {ROOT: Stored().view, X: Stored().view}
        assert run_update(registry.find(GROUP, 1), group, 1, views, DEFAULT_LIMITS, registry).effective
        written.append([view.writes for view in views.values()])
    assert written[0] == written[1]


def test_two_names_with_one_id_do_not_share_a_state(monkeypatch):
    stored = Stored()
    stored.call(shelf.put, "a")
    monkeypatch.setattr(execution, "id_of", lambda *_: X)
    assert "same id" in stored.trial(shelf.contents, name="y").error


@pytest.mark.quick
def test_ids_and_method_names_are_not_the_file_systems():
    ids = [id_of("shelf", str(number)) for number in range(1000)]
    assert all(is_own(obj) and not is_valid(obj) and not is_lease_object(obj) for obj in ids)
    assert not [name for name, version in REGISTRY._methods if version == 1 and "/" in name]


def test_a_method_cannot_hide_damage_from_its_replica():
    class Damaged(MemoryRows):
        def get(self, key):
            if key == b"rSa":
                raise ObjectDamaged(X)

    with pytest.raises(ObjectDamaged):
        Stored(Damaged()).trial(shelf.careless)


@pytest.mark.quick
def test_what_cannot_be_served_is_refused_where_it_is_declared():
    async def later(state): ...

    def twice(state): ...

    kind = ObjectType("kind")
    kind.query(twice)
    for wrong, why in [(later, "async"), (twice, "defined twice"), (lambda state: 0, "identifier")]:
        with pytest.raises(LocalError, match=why):
            kind.update(wrong)
    with pytest.raises(LocalError, match=r"outside .*shelf\.py"):
        shelf.shelf.query(twice)
    with pytest.raises(LocalError, match="identifier"):
        ObjectType("../x")
    with pytest.raises(LocalError, match="move it to a module"):
        exec("ObjectType('x')", {"ObjectType": ObjectType, "__name__": "__main__", "__file__": __file__})  # noqa: S102
