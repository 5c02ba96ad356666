"""What a replica makes of callers and transactions, without processes."""

import os
from itertools import count

import pytest

import qunfs
from qunfs.api.own_types import execution, time_limit
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome, register
from qunfs.api.own_types.invocation import Invocation
from qunfs.api.own_types.values import packed, unpacked
from qunfs.objects.own_type_ids import OWN_TYPE, id_of
from qunfs.protocol.client.context import ids_and_types
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import GROUP, Code, Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.riders import can_share_record
from qunfs.protocol.replica.execution import run_query, run_update
from qunfs.protocol.store.interface import MemoryRows, Overlay
from tests.support import bank, shelf
from tests.support.programs import TIMEOUT_S

pytestmark = [pytest.mark.full, pytest.mark.sigalrm, pytest.mark.pure]

ANN, BOB = 3, 4
USER = Credentials(10, 20)
NOW = 10**18
METHODS = Registry()
for each in (*bank.account.methods.values(), shelf.put):
    register(METHODS, each)


@pytest.fixture(autouse=True)
def _every_run_is_cached(monkeypatch):
    monkeypatch.setattr(time_limit, "SECONDS_MAX", TIMEOUT_S)
    monkeypatch.setattr(execution, "_SLOW_S", 0)


class Bank:
    """One replica's objects.  Ann owns a and c, and Bob owns b."""

    def __init__(self):
        self.views = {}
        self.sequences = count(1)
        self.client = ANN
        self.commit_time = 0
        self.sent = []
        for name, owner in zip("abc", (ANN, BOB, ANN), strict=True):
            self.call(owner, bank.open_account, name)

    def operation(self, call):
        ids, types = ids_and_types(call)
        time = (call.method.endswith("!") and self.commit_time) or call.time
        fields = (call.method, call.version, call.argument, USER, time, call.home, bytes(16), next(self.sequences))
        return Operation(ids, types, *fields)

    def run(self, client, call):
        operation = self.operation(call)
        views = {obj: self.views.setdefault(obj, Overlay(MemoryRows(), b"r", {})) for obj in operation.objects}
        method = METHODS.find(call.method, call.version)
        if call.method.endswith("!"):
            return run_update(method, operation, client, views, DEFAULT_LIMITS, METHODS)
        return run_query(method, operation, views, client)

    def outcome(self, client, call):
        return CallOutcome(*unpacked(self.run(client, call).answer))

    async def query(self, call):
        self.sent.append(call)
        return [Answer(self.run(self.client, call).answer)]

    async def update(self, call):
        return (await self.query(call))[0].value

    def begin(self, method, name, *args, token=None):
        call = CallArgument(name, packed([list(args), {}], "arguments"), token or os.urandom(TOKEN_BYTES))
        return Invocation(self, method, call, USER, NOW)

    def commit_of(self, client, *call, **options):
        invocation = self.begin(*call, **options)
        return invocation.commit_of(self.outcome(client, invocation.trial))

    def call(self, client, *call, **options):
        self.client = client
        self.sent.clear()
        with pytest.raises(StopIteration) as ended:
            self.begin(*call, **options).run().send(None)
        return ended.value.value.error or unpacked(ended.value.value.result)

    def balances(self):
        return self.call(ANN, bank.balances, ("a", "b", "c"))


def test_a_method_sees_its_sender_and_the_time_of_the_call():
    assert Bank().call(BOB, bank.who_calls, "a") == [BOB, 10, 20, NOW]


def test_a_unit_test_names_the_caller():
    state = {}
    with qunfs.calling(client=7, time_ns=5):
        bank.open_account(state)
    assert (state["owner"], state["opened"]) == (7, 5)
    with pytest.raises(LocalError):
        qunfs.caller()


def test_a_commit_repeats_the_time_of_its_trial_or_else_becomes_the_next_trial():
    stored = Bank()
    assert stored.call(ANN, bank.open_account, "d") is None
    assert [call.time for call in stored.sent] == [NOW, NOW]
    stored.commit_time = NOW + 1
    assert stored.call(ANN, bank.open_account, "e") is None
    assert [call.time for call in stored.sent] == [NOW, NOW, NOW + 1]
    assert unpacked(stored.views[id_of("account", "e")].get(b"Sopened")) == NOW + 1


def test_states_come_in_the_order_of_their_names():
    stored = Bank()
    assert stored.call(ANN, bank.transfer, ("a", "b"), 5) == 95
    assert stored.call(BOB, bank.transfer, ("b", "a", "c"), 1) == 103
    assert stored.balances() == [96, 103, 101]


def test_another_client_cannot_commit_a_trial_or_use_its_cached_run():
    stored = Bank()
    commit = stored.commit_of(ANN, bank.transfer, ("a", "b"), 5)
    assert stored.outcome(BOB, commit).error.startswith("PermissionError")
    assert stored.balances() == [100, 100, 100]


@pytest.mark.parametrize("is_private", [False, True])
def test_a_token_that_another_client_has_used_does_not_make_a_call_a_retry(is_private):
    stored = Bank()
    token = bytes(TOKEN_BYTES)
    commit = stored.commit_of(ANN, bank.transfer, ("a", "b"), 5, token=token)
    rival = stored.commit_of(BOB, bank.fill, ("a",), 1, token=token)
    rival.argument = CallArgument(*unpacked(rival.argument))._replace(is_private=is_private).packed()
    assert stored.run(BOB, rival).effective
    assert stored.run(ANN, commit).effective


def test_a_commit_runs_in_no_batch_and_no_other_clients_record():
    stored = Bank()
    member = stored.operation(stored.commit_of(ANN, bank.transfer, ("a", "b"), 5))
    assert not can_share_record(member)
    fields = {"home": member.home, "sequence": 99, "members": (member,)}
    group = Operation(member.objects, member.types, GROUP, 1, b"", USER, NOW, **fields)
    views = {obj: stored.views[obj] for obj in member.objects}
    run = run_update(METHODS.find(GROUP, 1), group, ANN, views, DEFAULT_LIMITS, METHODS)
    assert unpacked(run.answer) == [[Code.BAD_ARGUMENT, b""]]


@pytest.mark.parametrize("meanwhile", ["ac", "bc", "ba", "cab"])
def test_a_repeated_commit_is_recognised_whichever_objects_have_changed(meanwhile):
    stored = Bank()
    stored.call(BOB, bank.fill, ("b",), 1)
    commit = stored.commit_of(ANN, bank.transfer, ("a", "b"), 5)
    assert stored.run(ANN, commit).effective
    stored.call(BOB, bank.fill, tuple(meanwhile), 2)
    assert stored.outcome(ANN, commit) == CallOutcome(1)
    assert stored.balances() == [95, 105, 100]


def test_an_object_that_is_only_read_is_checked_at_the_commit():
    stored = Bank()
    invocation = stored.begin(bank.note_balance, ("a", "b"))
    tried = stored.outcome(ANN, invocation.trial)
    stored.call(BOB, bank.transfer, ("b", "c"), 5)
    outcome = stored.outcome(ANN, invocation.commit_of(tried))
    assert outcome.pending not in (b"", tried.pending)
    assert outcome.inputs != tried.inputs


def test_the_same_change_of_another_object_is_another_outcome():
    stored = Bank()
    commit = stored.commit_of(ANN, bank.mark, ("a", "c", "b"), 0)
    stored.call(BOB, bank.transfer, ("b", "c"), 5)
    assert not stored.run(ANN, commit).effective


def test_a_run_on_an_abandoned_version_is_not_used_on_its_rival():
    """The two transfers have the same digest, and differ only in which account gets which change."""
    seen = []
    for pair in (("a", "c"), ("c", "a")):
        stored = Bank()
        stored.call(ANN, bank.transfer, pair, 5)
        seen.append(stored.call(ANN, bank.balances, ("a",), token=bytes(TOKEN_BYTES)))
    assert seen == [[95], [105]]


def test_an_outcome_without_changes_comes_from_a_snapshot():
    stored = Bank()
    stored.balances()
    assert not stored.sent[-1].may_be_torn


@pytest.mark.parametrize(
    ("names", "objects"), [("aa", "a"), ("ab", "ac"), ("ba", "bc"), ("a", "ab"), ("abcdefghi", "abcdefghi")]
)
def test_a_transaction_runs_only_on_the_distinct_objects_that_it_names(names, objects):
    typed = tuple((id_of("account", name), OWN_TYPE) for name in objects)
    argument = CallArgument(tuple(names), pack([[], {}]), bytes(TOKEN_BYTES)).packed()
    call = Call(bank.balances.trial, typed, argument, USER, version=bank.account.version)
    assert Bank().run(ANN, call).code is Code.BAD_ARGUMENT


def test_the_limit_on_changes_covers_all_objects():
    stored = Bank()
    assert stored.call(ANN, bank.fill, tuple("abcd"), 60_000) is None
    assert stored.call(ANN, bank.fill, tuple("efghi"), 60_000).startswith("ValueError")


def test_a_call_without_caller_or_transaction_keeps_the_form_that_earlier_releases_know():
    stored = Bank()
    token = bytes(range(TOKEN_BYTES))
    stored.call(ANN, shelf.put, "x", "k", 1, token=token)
    arguments = pack([["k", 1], {}])
    pending = execution._digest(pack((pack(None), [(b"Sk", pack(1))])))
    forms = [pack(("x", arguments, token, expected, 0)) for expected in (b"", pending)]
    assert [call.argument for call in stored.sent] == forms
    assert dict(stored.views[id_of("shelf", "x")].scan(b"\1")) == {
        b"C\0\0": token,
        b"H": pack((b"shelf/x", 1, execution._digest(pending))),
        b"Sk": pack(1),
    }
    assert stored.run(ANN, stored.sent[0]).answer == pack((1, "", pack(None), b"", False))
