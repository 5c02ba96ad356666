"""Mutants of the rules for callers and transactions."""

import time
from dataclasses import replace as changed
from types import SimpleNamespace
from unittest.mock import patch

from qunfs.api import client
from qunfs.api.own_types import execution, user_object_state
from qunfs.api.own_types.callers import Caller
from qunfs.api.own_types.invocation import Invocation
from qunfs.api.own_types.values import unpacked
from qunfs.objects.own_type_ids import id_of
from qunfs.protocol.model.packing import pack
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, wrap
from tests.mutants.replica._arguments import Altered

RULE = "qunfs/api/own_types/execution.py"
CLIENT = "qunfs/api/own_types/invocation.py"
TESTS = "tests/api/own_types/test_callers.py::test_"
REAL = "tests/api/own_types/test_invocation.py::test_"
SIMULATED = "tests/simulation/test_transfers.py::test_some_seeds_walk_every_path"


def _with_caller(change) -> None:
    def parse(real, *arguments):
        call, who, objects = real(*arguments)
        return call, change(who, objects), objects

    wrap(execution._parse_call, parse)


@mutant("the caller is the sender", RULE, SIMULATED, quick=False)
def the_caller_is_whom_the_call_names() -> None:
    """A call passes for one by the owner of the first object in its argument."""
    _with_caller(lambda who, objects: who._replace(client=unpacked(objects[0].view.get(b"Sowner"))))


@mutant("the time is the operation's", RULE, SIMULATED, quick=False)
def methods_see_the_replicas_clock() -> None:
    """No two replicas compute the same changes."""
    _with_caller(lambda who, _: who._replace(time_ns=time.time_ns()))


@mutant("a run is cached for its caller", RULE, f"{TESTS}another_client_cannot_commit_a_trial_or_use_its_cached_run")
def cached_runs_ignore_the_caller() -> None:
    """A client that repeats the owner's token gets the owner's changes applied."""
    runs = {}

    def without_caller(key):
        return tuple(part for part in key if not isinstance(part, Caller))

    execution._slow_runs = SimpleNamespace(
        get=lambda key: runs.get(without_caller(key)), put=lambda key, run: runs.update({without_caller(key): run})
    )


@mutant("a token is its sender's", RULE, f"{TESTS}a_token_that_another_client_has_used_does_not_make_a_call_a_retry")
def tokens_are_shared_by_clients() -> None:
    """A client is told that its transfer was made, because another has used its token."""
    replace(execution._stored_token, lambda call, _: call.token)


@mutant("a transaction's objects differ", RULE, SIMULATED, quick=False)
def an_object_may_be_named_twice() -> None:
    """A transfer to oneself creates money."""
    replace(execution.ids_of, lambda method, names: [id_of(method.of.name, name) for name in names])

    def parse(real, method, views, context):
        named = tuple(sorted(execution.ids_of(method, context.argument[0])))
        return real(method, views, Altered(context, objects=named))

    wrap(execution._parse_call, parse)


@mutant("every id is checked", RULE, f"{TESTS}a_transaction_runs_only_on_the_distinct_objects_that_it_names")
def only_the_first_id_is_checked() -> None:
    """A transaction runs on an object that it does not name."""

    def parse(real, method, views, context):
        first = execution.ids_of(method, context.argument[0])[0]
        with patch.object(execution, "ids_of", lambda *_: [first, *(obj for obj in context.objects if obj != first)]):
            return real(method, views, context)

    wrap(execution._parse_call, parse)


@mutant("the digest binds changes to objects", RULE, f"{TESTS}the_same_change_of_another_object_is_another_outcome")
def the_digest_omits_the_objects() -> None:
    """A commit changes another object than its trial did."""

    def run(real, *arguments):
        outcome, changes = real(*arguments)
        rows = [row for rows in changes for row in rows]
        return outcome._replace(pending=execution._digest(pack((outcome.result, rows))) if rows else b""), changes

    wrap(execution._run_uncached, run)


@mutant("a commit repeats its trial", RULE, f"{TESTS}an_object_that_is_only_read_is_checked_at_the_commit")
def digests_are_not_compared() -> None:
    """A commit applies changes that no quorum has computed, and its caller gets the trial's result."""

    def run(real, method, call, *rest):
        outcome, changes = real(method, call, *rest)
        return outcome._replace(pending=call.expected), changes

    wrap(execution._run, run, inside=execution._commit)


@mutant("a header identifies a state", RULE, f"{TESTS}a_run_on_an_abandoned_version_is_not_used_on_its_rival")
def headers_omit_the_objects_place() -> None:
    """A replica answers for the payer with a run that it has cached for the payee."""
    wrap(execution._next_header, lambda real, old, pending, _place: real(old, pending, 0))


@mutant("one limit for all objects", RULE, f"{TESTS}the_limit_on_changes_covers_all_objects")
def each_object_has_its_own_limit() -> None:
    """A transaction's record is eight times as large as allowed."""
    wrap(user_object_state.changes_of, lambda real, states: [real([state])[0] for state in states])


@mutant("only changes need no snapshot", CLIENT, f"{TESTS}an_outcome_without_changes_comes_from_a_snapshot")
def results_come_from_torn_reads() -> None:
    """A reader sees money in both accounts, or in neither."""
    wrap(Invocation._try, lambda real, self, trial: real(self, changed(trial, may_be_torn=True)))


@mutant(
    "a trial reads once",
    CLIENT,
    f"{REAL}a_transfer_takes_one_query_and_one_update_even_for_a_new_client",
    quick=False,
)
def trials_read_twice() -> None:
    """A transfer takes three round trips."""
    wrap(Invocation._try, lambda real, self, trial: real(self, changed(trial, may_be_torn=False)))


@mutant(
    "a new time is a new trial",
    CLIENT,
    f"{TESTS}a_commit_repeats_the_time_of_its_trial_or_else_becomes_the_next_trial",
)
def a_new_time_looks_like_chance() -> None:
    """A call that has waited for a minute ends in doubt."""
    replace(execution.CallOutcome.inputs, lambda self: (self.updates, self.other_updates))


@mutant(
    "locks are taken in order",
    "qunfs/api/client.py",
    f"{REAL}a_clients_transactions_in_opposite_orders_all_end",
    quick=False,
)
def locks_follow_the_callers_order() -> None:
    """Two transfers of one client wait for each other for ever."""
    client.sorted = list
