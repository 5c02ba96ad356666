"""Broken rebuilding: what a server that has lost its data takes over from the others."""

from qunfs.protocol.model.history import ZERO, ZERO_HISTORY
from qunfs.protocol.replica import object_sync, rebuild_rule
from qunfs.protocol.replica.replica_rebuild import Rebuild
from qunfs.protocol.replica.startup import Startup
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered, latest_call

REBUILDING = "docs/internals/lost-data.md, rebuilding"

RULES = "tests/protocol/replica/test_startup.py"


@mutant(
    "nothing is taken over that a repairable set has passed",
    REBUILDING,
    f"{RULES}::test_nothing_is_taken_over_that_a_repairable_set_has_passed",
)
def what_was_passed_is_taken_over() -> None:
    """A server that had accepted a barrier accepts again what that was to keep out."""
    wrap(rebuild_rule.found_in, lambda real, quorums, histories, least: real(quorums, histories, ZERO.lt))


@mutant("a repairable set holds it", REBUILDING, f"{RULES}::test_what_fewer_hold_is_not_taken_over")
def any_holders_will_do() -> None:
    """One of several rivals is taken over, of which another may be established."""

    def from_anybody(real, quorums, histories, least):
        return real(Altered(quorums, contains_repairable=bool), histories, ZERO.lt)

    wrap(rebuild_rule.found_in, from_anybody)


@mutant(
    "more than can lie show the history alike",
    REBUILDING,
    f"{RULES}::test_a_history_that_one_server_shows_is_not_believed",
)
def any_history_is_believed() -> None:
    """Two liars say what the newest record is based on."""
    returns(rebuild_rule._is_credible, True)


@mutant(
    "a barrier is taken over with what a quorum has under it",
    REBUILDING,
    f"{RULES}::test_a_barrier_is_not_taken_over_with_a_version_that_others_have_passed",
)
def any_version_under_a_barrier() -> None:
    """What was established under a barrier by this server's word is forgotten."""
    replace(rebuild_rule._holders_as_head, rebuild_rule._holders)


@mutant(
    "who does without an object says nothing of it",
    REBUILDING,
    f"{RULES}::test_an_object_that_a_server_does_without_is_no_new_one",
)
def damaged_objects_were_never_made() -> None:
    """What is damaged on one disk is lost on the next."""
    wrap(rebuild_rule.history_in, lambda real, listed, obj: real(listed, obj) if listed.get(obj) else ZERO_HISTORY)


@mutant(
    "objects of one record are taken over together",
    REBUILDING,
    f"{RULES}::test_objects_of_one_record_are_taken_over_together",
)
def records_are_rebuilt_by_halves() -> None:
    """A server has accepted an operation on some of its objects."""
    returns(Rebuild._is_proven, True)


@mutant(
    "what is known of other objects is from before others were asked",
    REBUILDING,
    "tests/protocol/adversaries/test_rebuild_safety.py::test_what_lost_while_others_were_asked_is_not_learnt",
)
def what_came_later_proves_it() -> None:
    """What has just lost is taken for what an object went on from."""

    def has_gone_on_by_now(self, obj, record):
        return self.knows(obj) and record.lt < self._store.history(obj).base.lt

    replace(Rebuild._had_gone_on, has_gone_on_by_now)


@mutant(
    "what clients want has its turn",
    REBUILDING,
    "tests/protocol/adversaries/test_rebuild_progress.py::test_a_client_that_asks_all_the_time_keeps_no_server_from_learning",
)
def clients_come_first() -> None:
    """One client keeps a server from ever rebuilding the rest."""

    def always_for_clients(real, self, now):
        self._is_for_clients = False  # as if the last question had not been theirs
        real(self, now)

    wrap(Rebuild._choose, always_for_clients)


@mutant(
    "whoever fetches a version, it counts",
    REBUILDING,
    "tests/protocol/adversaries/test_rebuild_progress.py::test_what_a_client_has_fetched_counts_for_learning",
)
def only_own_fetches_count() -> None:
    """A server waits for ever for what it has."""
    resuming = latest_call(Replica._resume)

    def only_own(real, *args):
        if resuming.finished.job.asker == object_sync.OWN:
            real(*args)

    wrap(Startup.fetched, only_own, inside=Replica._resume)


@mutant(
    "an object has gone on when a later version is established",
    REBUILDING,
    "tests/protocol/adversaries/test_rebuild_safety.py::test_a_renewal_that_few_have_accepted_proves_nothing_of_other_objects",
)
def renewals_are_established() -> None:
    """What may still lose is taken for what other objects have gone on from."""
    wrap(rebuild_rule.newest_established, lambda real, found: found.history.head.lt if found.is_proven else real(found))


@mutant(
    "slow servers are waited for when others do not suffice",
    REBUILDING,
    "tests/protocol/adversaries/test_rebuild_progress.py::"
    "test_a_server_learns_from_slow_ones_where_a_liar_does_without_everything",
)
def nobody_is_waited_for() -> None:
    """A liar that is quick keeps a server from rebuilding anything."""
    returns(Rebuild._wait_longer_next_time, None)
