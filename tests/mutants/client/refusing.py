"""Broken checks: MACs, the bound on time, admission, repeats, currentness and arguments."""

from qunfs.protocol.client import repair_plan as pl
from tests.mutants.mutant import mutant, rewrite

AUTHENTICATORS = "docs/protocol.md, MACs say who, to whom, and of what; paper 3.5"
REQUEST = "docs/protocol.md, views of exactly a quorum; paper Figure 3, 1000-1008"
SERVER = "paper Figure 3, 1000-1030"
ADMISSION = "docs/protocol.md, smaller rules (rights, credentials and times)"
SHAPES = "docs/decisions/0007"

LISTS = "docs/protocol.md, lists of objects"
MACS = "tests/protocol/test_authenticator.py"
SCENARIOS = "tests/protocol/test_scenarios.py"
ROLL = "tests/protocol/test_roll.py"
FLOODS = "docs/protocol.md, smaller rules"
HOSTILE = "tests/protocol/test_hostile_input.py"
RULES = "tests/protocol/test_rules_server.py"


# ---- authenticators


# ---- requests


@mutant(
    "no proof takes a history that every server refuses",
    "docs/protocol.md, the bound on time",
    "tests/protocol/test_rules_client.py::test_a_proof_that_only_a_late_history_completes_is_none",
)
def late_times_are_evidence() -> None:
    """A proof that a liar's late history completes is shown for ever, and refused, and nothing is repaired."""
    rewrite(pl.Planner._evidence, ("least=False", "least=True"))


# ---- repeats


# ---- currentness


# ---- arguments


# ---- what one client may have a replica do
