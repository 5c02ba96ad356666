"""Locks keep their promises beside liars."""

import os

import pytest

from tests.simulation.plans import clean, locks_plan
from tests.simulation.runner import complaint, run
from tests.simulation.tally import PATHS

pytestmark = pytest.mark.long


@pytest.mark.full
@pytest.mark.parametrize(("seed", "b"), [(0, 1), (32, 1), (39, 1), (3, 1), (2, 1), (5, 2), (1, 3)])
def test_a_few_seeds(seed: int, b: int) -> None:
    """Between them these seeds suspend a holder, kill one that has a journal, and remove a lock file."""
    outcome = run(locks_plan(seed, b))
    assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"


def test_many_seeds_walk_every_path() -> None:
    plans = [locks_plan(seed, b) for b, seeds in ((1, 42), (2, 4), (3, 2)) for seed in range(seeds)]
    tally = clean(plans, len(os.sched_getaffinity(0)))
    assert [path for path in PATHS["locks"] if not tally.total[path]] == [], "no run saw these"
    assert tally.vain("locks") == [], "these lies never took effect"


def test_a_seed_repeats_itself() -> None:
    assert run(locks_plan(32)) == run(locks_plan(32))
