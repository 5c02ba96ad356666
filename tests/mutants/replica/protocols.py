"""These mutants break the rules that let two releases work side by side."""

from qunfs.protocol.replica import admission, execution
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns

PROTOCOLS = "docs/internals/protocol.md, protocols"
RULES = "tests/compat/rolling/test_rules.py"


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
