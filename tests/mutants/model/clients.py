"""Broken clients: what counts as done, repairs, and what is shown to servers."""

from qunfs.protocol.model import evidence as ev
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
    "one of two lies, nobody can tell which",
    EVIDENCE,
    f"{FINDINGS}::test_one_of_two_that_disagree_lies_and_nobody_can_tell_which",
)
def a_disagreement_outvotes() -> None:
    """Whoever is complained about is as good as found out, and so is who complains."""
    rewrite(ev.Evidence._is_outvoted, ("self._quorums.exceeds_malevolent(self._opponents.get(server, 0))", "True"))


@mutant(
    "one of two lies, nobody can tell which",
    EVIDENCE,
    f"{FINDINGS}::test_who_disagrees_with_more_than_can_lie_lies",
)
def nobody_is_outvoted() -> None:
    """However many servers one disagrees with, it is one word against another."""
    rewrite(
        ev.Evidence._is_outvoted,
        ("self._quorums.exceeds_malevolent(self._opponents.get(server, 0))", "False"),
    )
