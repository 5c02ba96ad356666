"""Broken updates: what counts as done, and how they are tried again."""

from qunfs.protocol.client import repair, update, update_round
from qunfs.protocol.client.repair_plan import Planner
from qunfs.protocol.client.update_round import UpdateRound
from tests.mutants.client._patches import always, replace_on_quorums, with_arguments
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

AHEAD = "qunfs/protocol/client/repair_plan.py"
ACCEPTED = "qunfs/protocol/client/update_round.py; paper Figure 3, c_increment"
ANSWERED = "docs/internals/protocol.md, failing without effect"

RULES = "tests/protocol/client/test_state_machine.py"
SCENARIOS = "tests/protocol/test_scenarios.py"
TOLD = f"{SCENARIOS}::test_a_refusal_is_told_although_a_server_that_is_down_agreed_once"


@mutant("done when a quorum has accepted", ACCEPTED, f"{RULES}::test_an_update_is_done_when_a_quorum_has_accepted_it")
def done_when_repairable() -> None:
    """r acceptances are enough."""
    replace_on_quorums(
        "contains_quorum", lambda quorums, mask: quorums.contains_repairable(mask), inside=UpdateRound._is_done
    )


@mutant("b+1 identical answers", ACCEPTED, f"{RULES}::test_an_answer_counts_when_more_gave_it_than_can_lie")
def one_server_answers_an_update() -> None:
    """The first answer to an update counts."""
    always("exceeds_malevolent", inside=UpdateRound._is_done)


@mutant(
    "an acceptance counts only when shown",
    ACCEPTED,
    f"{RULES}::test_an_acceptance_counts_only_when_its_histories_show_it",
)
def acceptances_unseen() -> None:
    """A server that says so has accepted, whatever it shows."""
    returns(update_round._shows, True)


@mutant(
    "an acceptance without an answer is no answer",
    ACCEPTED,
    f"{RULES}::test_acceptances_without_an_answer_count_and_settle_no_answer",
)
def empty_answers_count() -> None:
    """Servers that hold a version by sync answer for the method."""
    returns(update_round._has_run_method, True, inside=UpdateRound.judge)


@mutant("accepted and answered do not add up", ANSWERED, f"{RULES}::test_acceptances_and_answers_do_not_add_up")
def accepted_and_answered_add_up() -> None:
    """A quorum half of which ran the method without effect is enough."""
    wrap(UpdateRound._is_done, lambda real, self, same_status, same_answer: real(self, self.agreed, same_answer))


@mutant(
    "the same sequence at every re-issue",
    "docs/internals/protocol.md, exactly once",
    f"{RULES}::test_a_reissue_has_the_same_sequence_and_home",
)
def reissues_get_a_new_sequence() -> None:
    """A re-issued update is another one."""

    def renumbered(real, context, call, sequence, *rest):
        return real(context, call, context.sequence * 1000 + context.counters["retries"], *rest)

    wrap(update._stamp, renumbered)


@mutant(
    "more servers than can be faulty must refuse",
    "qunfs/protocol/client/update.py",
    f"{RULES}::test_one_server_s_refusal_does_not_fail_an_update",
)
def one_refusal_is_enough() -> None:
    """One server's refusal fails an operation."""
    always("blocks_quorums", inside=update._raise_refusals)


@mutant(
    "a TIME refusal is stamped anew, same sequence",
    "qunfs/protocol/client/update.py",
    f"{RULES}::test_an_update_refused_by_the_clock_is_stamped_anew",
)
def clocks_are_not_read_again() -> None:
    """An operation with a bad time is sent again as it is."""
    replace(update._with_new_time, lambda context, call, operation: operation)


@mutant(
    "who goes by histories of now need not pause",
    "qunfs/protocol/client/contention.py",
    "tests/protocol/test_paper.py::test_section_3_5_whoever_pauses_is_not_beaten_by_each_pause",
)
def a_pause_before_each_try() -> None:
    """An update goes by histories as old as its pauses, and those that need not wait keep it off for ever."""
    returns(update._RetryPolicy._retries_at_once, False)


@mutant(
    "who goes by histories of now need not pause",
    "qunfs/protocol/client/contention.py",
    "tests/protocol/test_paper.py::test_section_3_5_overloaded_servers_are_asked_after_pauses",
)
def overload_is_no_reason_to_pause() -> None:
    """Every second time an overloaded server is asked again at once."""
    replace(update._RetryPolicy._retries_at_once, lambda self: self._just_paused)


@mutant(
    "who is ahead is shown when METHODs come to nothing",
    AHEAD,
    "tests/protocol/test_paper.py::test_section_3_5_whoever_pauses_is_not_beaten_by_each_pause",
    TOLD,
)
def whoever_is_ahead_need_not_be_shown() -> None:
    """A METHOD that one server cannot take is sent for ever: a liar agrees, or a server that is down once did."""
    returns(update._ahead, 0)


@mutant("who is ahead is shown when METHODs come to nothing", AHEAD, TOLD)
def whoever_is_ahead_need_not_be_repaired() -> None:
    """A repair finds nothing to do for the same reason."""
    wrap(repair._RepairProgress.plan, lambda real, self, need, aim, ahead: real(self, need, aim, 0))


@mutant("who is ahead is shown when METHODs come to nothing", AHEAD, TOLD)
def whoever_is_ahead_is_merely_preferred() -> None:
    """Other views, in which it is not shown, call for a METHOD."""
    with_arguments(Planner._view_masks_by_latest, needed=0)
