"""Broken beginnings: what a server asks before it serves anybody, what it takes over, and whose word still counts."""

from qunfs.protocol.model import authenticator as au
from tests.mutants.mutant import mutant, rewrite

LIVES = "docs/protocol.md, lives"
LEARNING = "docs/protocol.md, learning anew"
RULES = "tests/protocol/test_rules_lives.py"
SCHEDULES = "tests/adversaries/test_lives_schedules.py"
MENDS = "tests/adversaries/test_lives_mends.py"


@mutant(
    "MACs bind the lives that the issuer knows of",
    LIVES,
    f"{RULES}::test_macs_hold_among_those_who_know_of_the_same_lives",
    "tests/adversaries/test_lives.py::test_a_server_that_is_not_told_of_a_new_life_does_not_go_by_the_old_one",
)
def macs_outlive_lives() -> None:
    """What a server has forgotten still proves something."""
    rewrite(au.Authenticator._derive, ("if self._lives:", "if False:"))
