"""Broken handling of timestamps that servers with slow clocks refuse."""

from qunfs.protocol.client import repair, update, update_round
from qunfs.protocol.client.history_cache import HistoryCache
from qunfs.protocol.client.late_timestamps import LateTimestampPolicy
from qunfs.protocol.client.quorum_rpc import QuorumRpc
from qunfs.protocol.client.repair_plan import Planner
from qunfs.protocol.client.server_choice import ServerSuspicion
from tests.mutants.client._patches import with_arguments
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns

LATE_TIMES = "qunfs/protocol/client/late_timestamps.py"

RULES = "tests/protocol/client/test_state_machine.py"
CLOCKS = "tests/protocol/test_rules_clocks.py"


@mutant(
    "times are held against nobody",
    LATE_TIMES,
    f"{RULES}::test_a_time_that_is_too_late_for_a_server_is_held_against_nobody",
)
def times_are_accusations() -> None:
    """Who issued what is too late for a server's clock is suspected, and so is that server."""
    replace(
        update_round._bad_macs,
        lambda suspicion, reply: {(obj, issuer) for obj, issuer, _ in reply.culled if suspicion.is_server(issuer)},
    )


@mutant(
    "what slow clocks may refuse is shown last",
    LATE_TIMES,
    f"{RULES}::test_a_proof_that_only_a_late_history_completes_is_none[True]",
    f"{CLOCKS}::test_what_slow_clocks_may_refuse_is_not_shown_when_there_is_another_quorum",
)
def late_times_are_shown() -> None:
    """Servers whose clocks are fast are led on to times that others refuse."""
    replace(ServerSuspicion.without_late, lambda self, histories, least=True: histories)


@mutant(
    "what slow clocks may refuse is shown last",
    LATE_TIMES,
    f"{CLOCKS}::test_each_number_of_histories_to_do_without_gets_time_enough[0]",
    f"{CLOCKS}::test_a_late_history_is_shown_when_there_is_no_other_way",
)
def late_times_are_never_shown() -> None:
    """A correct server that has accepted something late is never heard."""
    returns(LateTimestampPolicy._drop_fewer, None)


@mutant(
    "what slow clocks may refuse is shown last",
    LATE_TIMES,
    f"{CLOCKS}::test_a_late_history_is_shown_when_there_is_no_other_way",
)
def late_times_are_never_shown_to_methods() -> None:
    """The same, as long as all others call for a METHOD, and nobody is known to be slow."""
    returns(ServerSuspicion.reconsider, None, inside=update._RetryPolicy.failed)
    returns(QuorumRpc._expects_no_more, False, inside=QuorumRpc._ask_one_more)


@mutant(
    "each turn of doing without late times is longer",
    LATE_TIMES,
    f"{CLOCKS}::test_a_clock_that_goes_before_others_holds_an_object_up_for_that_long",
    f"{CLOCKS}::test_each_number_of_histories_to_do_without_gets_time_enough",
)
def late_times_are_shown_ever_so_often() -> None:
    """A liar leads the fast clock on before the slow one has caught up, again and again."""
    replace(LateTimestampPolicy._tries_allowed, lambda self, first_tries: first_tries)


@mutant(
    "attempts that wait for clocks pause longer",
    LATE_TIMES,
    f"{CLOCKS}::test_few_attempts_are_made_while_clocks_catch_up",
)
def late_times_are_tried_as_often() -> None:
    """Servers are asked again and again for what time alone settles."""
    returns(repair._RepairProgress._stretch, 1)


@mutant(
    "attempts that wait for clocks pause longer",
    LATE_TIMES,
    f"{CLOCKS}::test_where_others_are_in_the_way_pauses_are_no_longer",
)
def stretched_once_and_for_all() -> None:
    """After late times every repair's back-off is longer."""
    replace(repair._RepairProgress._stretch, lambda self: self._context.suspicion.stretch())


@mutant(
    "each turn of doing without late times is longer",
    LATE_TIMES,
    f"{CLOCKS}::test_each_number_of_histories_to_do_without_gets_time_enough",
)
def other_objects_begin_late_times_anew() -> None:
    """While other objects are contended for, no turn ever gets longer."""
    returns(LateTimestampPolicy._has_expired, True)


@mutant(
    "no proof takes a history that every server refuses",
    LATE_TIMES,
    f"{RULES}::test_a_proof_that_only_a_late_history_completes_is_none",
)
def late_times_are_evidence() -> None:
    """A proof that a liar's late history completes is shown for ever, and refused, and nothing is repaired."""
    with_arguments(HistoryCache.authenticated, least=True, inside=Planner._evidence)
