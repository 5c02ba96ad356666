"""Broken rules of what the duplicate cache forgets, and of the limit on abandoned records."""

from contextlib import suppress
from dataclasses import replace as changed

from qunfs.admin import scan_reports as naming
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.delegation.write_back_sender import Sender
from qunfs.objects import REGISTRY
from qunfs.objects.state import ATTRIBUTES_ROW
from qunfs.protocol.client import update
from qunfs.protocol.client.update_round import UpdateRound
from qunfs.protocol.model import errors
from qunfs.protocol.model.quorum import ThresholdQuorums
from qunfs.protocol.replica import abandoned_record_limit, admission, duplicate_requests
from qunfs.protocol.replica.abandoned_record_limit import AbandonedRecordLimit
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

ONCE = "docs/internals/protocol.md, exactly once"
LIMIT = "qunfs/protocol/replica/abandoned_record_limit.py"
OLD = "tests/protocol/replica/test_duplicate_requests.py"
ABANDONED_RECORDS = "tests/protocol/replica/test_abandoned_record_limit.py"
ALLOWANCE = f"{ABANDONED_RECORDS}::test_a_client_has_an_allowance_and_then_one_id_a_second"
IN_DOUBT = f"{OLD}::test_a_chain_from_the_future_that_is_in_doubt_leaves_with_any_such_clock_too"


@mutant("old entries go", ONCE, f"{OLD}::test_old_entries_of_any_client_go_with_a_later_update")
def old_sessions_stay() -> None:
    """An object keeps the answers of every client that has ever touched it."""
    returns(duplicate_requests._is_old, False, inside=duplicate_requests._sweep)


@mutant("a horizon stands for them", ONCE, f"{OLD}::test_an_update_whose_entry_is_dropped_does_not_run_again")
def forgotten_updates_run_again() -> None:
    """A late retry takes effect twice."""
    returns(duplicate_requests._horizon, -1)


@mutant("each client has a horizon", ONCE, f"{OLD}::test_an_update_whose_entry_is_dropped_does_not_run_again")
def one_horizon_for_all() -> None:
    """A client that churns sessions makes the updates of others fail."""
    wrap(duplicate_requests._horizon_key, lambda real, key, lasting: real(bytes(len(key)), lasting))


@mutant(
    "a stamp is no earlier than since",
    ONCE,
    f"{OLD}::test_it_does_not_run_again_although_its_clock_was_set_back_before_it_ran",
)
def stamps_trust_the_clock() -> None:
    """An update runs twice after a clock was set back."""
    wrap(
        duplicate_requests.remember,
        lambda real, home, key, old, op, *rest: real(home, key, old, Altered(op, since=0), *rest),
    )


@mutant("entries outlast any admitted clock", ONCE, f"{OLD}::test_no_clock_that_is_admitted_drops_what_another_needs")
def fast_clocks_drop_entries() -> None:
    """A client whose clock is ahead takes the answers of others away."""
    duplicate_requests.KEPT_US = 1200 * 1_000_000


@mutant("chains are remembered for a month", ONCE, f"{OLD}::test_a_journal_is_sent_once_after_weeks")
def chains_are_soon_forgotten() -> None:
    """A mount that comes back the next day loses acknowledged updates."""
    duplicate_requests.LASTING_US = duplicate_requests.KEPT_US


@mutant(
    "an update that cannot have run is not given up",
    ONCE,
    "tests/client/delegation/test_outcomes.py::test_an_attempt_that_has_lost_a_race_leaves_no_doubt",
)
def first_attempts_are_forgotten() -> None:
    """A machine whose clock is ahead makes new updates fail at another of the same name."""
    returns(UpdateRound.leaves_doubt, True)


@mutant("a retry is", ONCE, f"{OLD}::test_a_client_whose_replies_were_lost_for_hours_is_told_that_nobody_knows")
def retries_pass_the_horizon() -> None:
    """An update whose replies were lost runs twice."""
    returns(UpdateRound.leaves_doubt, False)


@mutant("an entry that grows needs space", ONCE, f"{OLD}::test_answers_that_grow_are_kept_for_sixteen_sessions_too")
def answers_grow_freely() -> None:
    """A client makes many short entries, and then replaces each by a long one."""
    wrap(duplicate_requests._make_space, lambda real, home, own, *rest: home.get(own) or real(home, own, *rest))


@mutant("no since from the future", ONCE, f"{OLD}::test_no_answer_is_kept_from_the_far_future")
def future_stamps_admitted() -> None:
    """A client has its answers kept for centuries."""
    wrap(admission.in_time, lambda real, operation, *rest: real(Altered(operation, since=0), *rest))


@mutant("since falls with the clock", ONCE, f"{OLD}::test_an_update_runs_when_a_clock_that_was_far_ahead_is_set")
def updates_keep_a_future_since() -> None:
    """An update fails although the clock is right again."""
    wrap(
        update._with_new_time,
        lambda real, context, call, old: real(context, changed(call, sequence=old.sequence, session=old.session), old),
    )


@mutant("a chain's too", ONCE, IN_DOUBT)
def chains_keep_a_future_since() -> None:
    """A queue stands still for a year."""
    returns(Backlog.backdate, None)


@mutant("by any admitted clock", ONCE, IN_DOUBT)
def only_exact_clocks_backdate() -> None:
    """A queue stands still while the clock is a few minutes off."""
    errors._ADMITTED_S = 60.0


@mutant(
    "a chain that cannot have run is a new one",
    ONCE,
    f"{OLD}::test_a_chain_from_a_clock_that_was_behind_the_horizon_runs_when_the_clock_is_set",
)
def refused_chains_stay_in_doubt() -> None:
    """A clock that was far behind loses acknowledged updates."""
    wrap(
        Backlog.finish,
        lambda real, self, count, *rest: real(self, count, *rest) if count else None,
        inside=Sender._handle_wrong_clock,
    )


@mutant("no update is older than its lease", ONCE, f"{OLD}::test_nothing_is_queued_with_a_clock_that_was_set_back")
def clocks_that_were_set_back_queue() -> None:
    """A clock that was set back, an outage and a kill lose acknowledged updates."""
    wrap(LeaseLifecycle.is_valid, lambda real, self, now, wall_ns: real(self, now, max(wall_ns, self._checked_ns)))


@mutant(
    "a clock that is set back ends the lease", ONCE, f"{OLD}::test_nothing_is_queued_with_a_clock_that_was_set_back"
)
def leases_follow_the_clock_back() -> None:
    """The next check of the lease makes the wrong time the right one."""
    real = LeaseLifecycle.hold

    def hold(self: LeaseLifecycle, credentials):
        steps = real(self, credentials)
        answer = None
        with suppress(StopIteration):
            while True:
                answer = yield steps.send(answer)
                self._checked_ns = min(self._checked_ns, self._context.wall_ns())

    LeaseLifecycle.hold = hold


@mutant("1: an id that stays empty counts", LIMIT, ALLOWANCE)
def abandoned_records_without_limit() -> None:
    """Any client fills the disks with records that nobody can remove."""
    returns(AbandonedRecordLimit.admits, True)


@mutant("1: so does a counter outside its range", LIMIT, ALLOWANCE)
def counters_never_count_as_abandoned() -> None:
    """A client at its limit makes counters instead."""
    REGISTRY.places.clear()


@mutant(
    "1: objects do not count",
    LIMIT,
    f"{ABANDONED_RECORDS}::test_real_objects_cost_nothing_even_if_they_are_removed_at_once",
)
def files_count_as_abandoned() -> None:
    """A client makes one file a second."""
    returns(AbandonedRecordLimit.fills, False)


@mutant(
    "2: an id that b+1 servers know does not count",
    LIMIT,
    f"{ABANDONED_RECORDS}::test_a_repair_costs_nothing_at_a_replica_that_has_missed_the_object",
)
def repairs_count_as_abandoned() -> None:
    """A replica that was down takes one repair a second."""
    returns(AbandonedRecordLimit._is_used, False)


@mutant("2: one server's word is not enough", LIMIT, ALLOWANCE)
def liars_excuse_abandoned_records() -> None:
    """With a liar's help even a reader abandons records without limit."""
    replace(
        ThresholdQuorums.exceeds_malevolent, lambda _self, servers: servers != 0, inside=AbandonedRecordLimit._is_used
    )


@mutant(
    "3: a late creation is paid back", LIMIT, f"{ABANDONED_RECORDS}::test_a_creation_that_comes_after_all_is_paid_back"
)
def lost_races_count_as_abandoned() -> None:
    """Contention uses up a correct client's allowance."""
    abandoned_record_limit._REFUNDABLE = 0


@mutant("4: the count outlives the process", LIMIT, f"{ABANDONED_RECORDS}::test_a_restart_gives_no_new_allowance")
def restarts_forgive_abandoned_records() -> None:
    """Each start gives a client at its limit its allowance again."""
    replace(abandoned_record_limit._load_accounts, lambda _store: {})


@mutant(
    "4: changes of names are free",
    LIMIT,
    f"{ABANDONED_RECORDS}::test_creations_that_fail_beside_a_change_of_names_cost_nothing",
)
def failing_creations_count_as_abandoned() -> None:
    """A program that often makes what exists slows to a call a second."""
    REGISTRY.naming_rows.clear()


@mutant(
    "4: other changes are not", LIMIT, f"{ABANDONED_RECORDS}::test_a_correct_client_beyond_its_allowance_is_only_slowed"
)
def any_change_excuses_abandoned_records() -> None:
    """A client that may write a single file fills the disks."""
    REGISTRY.naming_rows.add(ATTRIBUTES_ROW)


@mutant(
    "6: b+1 replicas name a client",
    LIMIT,
    f"{ABANDONED_RECORDS}::test_status_names_a_client_on_the_word_of_two_replicas_for_a_while",
)
def one_replica_names_a_client_that_abandons() -> None:
    """A liar has a correct client removed."""

    def abandoning(real, status, now):
        status.replicas[max(status.replicas)] = status.replicas[0]
        return real(status, now)

    wrap(naming.abandoning, abandoning)
