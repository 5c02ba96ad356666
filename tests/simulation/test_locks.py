"""Locks keep their promises beside liars, and the oracles notice when they do not."""

import os

import pytest

from tests.mutants.catalogue import MUTANTS
from tests.mutants.running import _in_child
from tests.simulation.runner import Workers, complaint, run
from tests.simulation.tally import PATHS, Tally
from tests.simulation.world import Plan

pytestmark = pytest.mark.long


def _plan(seed: int, b: int = 1) -> Plan:
    return Plan(seed, b, mode=("safety", "liveness")[seed % 2], workload="locks")


@pytest.mark.full
@pytest.mark.parametrize(("seed", "b"), [(0, 1), (32, 1), (39, 1), (3, 1), (2, 1), (5, 2), (1, 3)])
def test_a_few_seeds(seed: int, b: int) -> None:
    """Between them these seeds suspend a holder, kill one that has a journal, and remove a lock file."""
    outcome = run(_plan(seed, b))
    assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"


def test_many_seeds_walk_every_path() -> None:
    plans = [_plan(seed, b) for b, seeds in ((1, 42), (2, 4), (3, 2)) for seed in range(seeds)]
    tally = Tally()
    with Workers(len(os.sched_getaffinity(0))) as workers:
        for outcome in workers.run(plans):
            assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"
            tally.add(outcome)
    assert [path for path in PATHS["locks"] if not tally.total[path]] == [], "no run saw these"
    assert tally.vain("locks") == [], "these lies never took effect"


def test_a_seed_repeats_itself() -> None:
    assert run(_plan(32)) == run(_plan(32))


def _violation(name: str, likely: int, oracle: str) -> tuple[str, str] | None:
    """A change of the protocol may give the likely seed another course."""
    MUTANTS[name].apply()
    violations = (run(_plan(seed)).violation or "" for seed in (likely, *range(100)))
    return next(((name, violation) for violation in violations if violation.startswith(oracle)), None)


@pytest.mark.parametrize(
    ("name", "seed", "oracle"),
    [
        ("wishes_are_always_granted", 12, "exclusion:"),
        ("suspends_do_not_count", 32, "exclusion:"),
        ("commits_name_no_claim", 9, "fencing:"),
        ("changes_under_way_are_tried_again", 3, "fencing:"),
        ("queued_updates_have_no_guard", 3, "fencing:"),
        ("claims_shrink_before_the_commit", 30, "stale:"),
        ("failed_commits_cost_the_lock", 18, "loss:"),
        ("outages_count_as_silence", 7, "loss:"),
        ("claims_refuse_by_themselves", 47, "refusal:"),
        ("ranges_are_handed_on_within_a_locker", 11, "starvation:"),
        ("silent_claims_stay", 1, "liveness:"),
        ("claims_without_number", 36, "bounds:"),
        ("anybody_claims_any_file", 7, "rights:"),
    ],
)
def test_the_oracles_notice(name: str, seed: int, oracle: str) -> None:
    found = _in_child(_violation, (name, seed, oracle), 600, "the simulator")
    assert found is not None
    assert found[1].startswith(oracle)
