"""These mutants break the rules that let two releases work side by side."""

from qunfs.objects import resize_methods
from qunfs.protocol.replica import admission, execution
from qunfs.upgrade import journal
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns

PROTOCOLS = "qunfs/protocol/model/protocol_numbers.py"
RULES = "tests/compat/rolling/test_rules.py"
JOURNALS = "tests/upgrade/test_journal.py"
QUERIES = "tests/objects/test_outdated_queries.py"


@mutant("an update of a later protocol is put off", PROTOCOLS, f"{RULES}::test_an_early_update_waits_and_runs_once")
def early_updates_run() -> None:
    """A newer release writes rows that the older one cannot read, before the upgrade is finished."""
    returns(admission.is_early, False)


@mutant(
    "a group with a member of a later protocol has no effect",
    PROTOCOLS,
    f"{RULES}::test_a_later_member_gives_both_releases_the_same_state",
)
def later_members_run() -> None:
    """One client gives a timestamp two states, since only the newer release knows the member."""
    returns(execution.has_later_member, False)


@mutant("an outdated update is put off", PROTOCOLS, f"{RULES}::test_an_outdated_update_gets_busy")
def outdated_updates_run() -> None:
    """The two releases run one update by different rules."""
    returns(admission.uses_outdated_protocol, False)


@mutant(
    "so is a group with an outdated member", PROTOCOLS, f"{RULES}::test_a_group_with_an_outdated_member_keeps_waiting"
)
def outdated_members_run() -> None:
    """The two releases run one member by different rules."""
    returns(admission._has_outdated_member, False)


@mutant(
    "the time of an outdated update is refused",
    PROTOCOLS,
    f"{RULES}::test_an_outdated_update_is_built_again_in_the_protocol_that_its_client_has_learnt",
)
def outdated_updates_wait_for_ever() -> None:
    """A program that began an update before it was connected hangs."""
    returns(admission.needs_restamping, False)


@mutant("but not that of a group", PROTOCOLS, f"{RULES}::test_a_group_with_an_outdated_member_keeps_waiting")
def outdated_groups_are_refused() -> None:
    """A mount of the previous release gives up the updates of an old journal."""
    returns(admission._has_outdated_member, False, inside=admission.needs_restamping)


@mutant("a journal's updates are raised", PROTOCOLS, f"{JOURNALS}::test_outdated_updates_are_raised")
def journals_stay_outdated() -> None:
    """A mount hangs for ever on the journal of an earlier release."""
    replace(journal._raised, lambda old: old)


@mutant("an outdated query is answered as before", PROTOCOLS, f"{QUERIES}::test_own_objects_are_empty_in_protocol_17")
def outdated_queries_get_the_new_result() -> None:
    """A client of the previous release takes a replica of this one for a liar."""
    resize_methods.WHOLE_DUMPS = 0
