"""Broken clients: what counts as done, repairs, and what is shown to servers."""

from qunfs.protocol.replica import object_sync as sy
from tests.mutants.mutant import mutant, rewrite

ACCEPTED = "docs/protocol.md, acceptances must show; paper Figure 3, c_increment"
ANSWERED = "docs/protocol.md, failing without effect"
CLIENT = "docs/protocol.md, a client alone"
REPAIR = "docs/protocol.md, a client alone; paper 3.4"
CACHE = "docs/protocol.md, MACs say who, to whom, and of what"
EVIDENCE = "docs/protocol.md, evidence"

PLACES = "docs/protocol.md, whom updates are sent to"
TIMES = "docs/protocol.md, the bound on time"
PARDON = "docs/decisions/0003"

RULES = "tests/protocol/test_rules_client.py"
CLOCKS = "tests/protocol/test_rules_clocks.py"
TRUST = "tests/protocol/test_trust.py"
PLANS = "tests/protocol/test_rules_planning.py"
SCENARIOS = "tests/protocol/test_scenarios.py"
PLACING = "tests/nfs/test_placing.py"
FINDINGS = "tests/protocol/test_evidence.py"


# ---- what is shown


# ---- repair


SIBLINGS = f"{SCENARIOS}::test_what_is_proven_only_on_siblings_is_found_there"
LONG = "tests/adversaries/test_alone.py::test_a_chain_of_rivals_of_any_length_costs_the_same"


IN_THE_WAY = "tests/adversaries/test_alone.py::test_only_what_is_in_the_way_is_repaired"


SIBLINGS = f"{SCENARIOS}::test_what_is_proven_only_on_siblings_is_found_there"


# ---- waiting


# ---- whom updates are sent to


# ---- what is held against servers


@mutant(
    "who lacks a version does not lie about it",
    EVIDENCE,
    f"{FINDINGS}::test_hosts_that_send_other_rows_than_more_than_can_lie_are_noted",
)
def who_lacks_a_version_lies() -> None:
    """A correct server that has collected a version is taken for a liar."""
    rewrite(sy.Synchroniser._contradict, ("not in (agreed, ignorance, _HELD)", "!= agreed"))
