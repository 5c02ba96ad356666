"""A client alone keeps to its bound against liars that frame correct servers (protocol.md, "A client alone")."""

import pytest

from tests.protocol.adversaries.framing import STRATEGIES, allowed, play, plays

pytestmark = pytest.mark.full


@pytest.mark.parametrize("b", [1, 2])
@pytest.mark.parametrize("name", STRATEGIES)
def test_few_liars_wherever_they_are(name: str, b: int) -> None:
    assert max(plays(STRATEGIES[name], b)) <= allowed(b)


@pytest.mark.parametrize(
    ("name", "b", "seats"),
    [
        ("liars_accuse_liars", 3, "last"),
        ("ever_new_disputes", 4, "last"),
        ("one_complaint_at_a_time", 4, "first"),
        ("both_sides", 5, "first"),
        ("one_mac_at_a_time", 8, "first"),
        ("one_of_each", 8, "spread"),
    ],
)
def test_many_liars(name: str, b: int, seats: str) -> None:
    """The disputes that liars can spend grow with the square of b, and the bound does not."""
    assert play(STRATEGIES[name], b, seats) <= allowed(b)
