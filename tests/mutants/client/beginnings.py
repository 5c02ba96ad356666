"""Broken beginnings: what a server asks before it serves anybody, what it takes over, and whose word still counts."""

from qunfs.protocol.client import server_lives as rn
from tests.mutants.mutant import mutant, rewrite

LIVES = "docs/protocol.md, lives"
LEARNING = "docs/protocol.md, learning anew"
RULES = "tests/protocol/test_rules_lives.py"
SCHEDULES = "tests/adversaries/test_lives_schedules.py"
MENDS = "tests/adversaries/test_lives_mends.py"


@mutant(
    "who tells of a life is listened to when that is believed",
    LIVES,
    f"{RULES}::test_who_tells_of_a_life_is_not_listened_to_until_it_is_believed",
)
def earlier_lives_count() -> None:
    """What a server said before it lost its disk counts with what others accept after they have told it all."""
    rewrite(rn.Renewals._judge, ("said != self._known", "any(a < b for a, b in zip(said, self._known))"))


@mutant(
    "who does not tell of a known life is not listened to",
    LIVES,
    f"{RULES}::test_who_has_not_told_of_a_life_that_is_known_is_not_listened_to",
)
def whoever_does_not_know_counts() -> None:
    """What a server accepts before it knows of a life counts with what others accept who know."""
    rewrite(rn.Renewals._judge, ("said != self._known", "any(a > b for a, b in zip(said, self._known))"))
