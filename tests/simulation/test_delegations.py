"""Mounts with delegations keep their promises, and the oracles notice when they do not."""

import os

import pytest

from tests.mutants.catalogue import MUTANTS
from tests.mutants.running import _in_child
from tests.simulation.runner import Workers, complaint, run
from tests.simulation.tally import PATHS, Tally
from tests.simulation.world import Plan


@pytest.mark.full
def test_delegations_keep_their_promises() -> None:
    plans = [Plan(seed, b, workload="delegations") for b, seeds in ((1, 68), (2, 8), (3, 4)) for seed in range(seeds)]
    tally = Tally()
    with Workers(len(os.sched_getaffinity(0))) as workers:
        for outcome in workers.run(plans):
            assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"
            tally.add(outcome)
    assert [path for path in ("groups", *PATHS["delegations"]) if not tally.total[path]] == [], "no run saw these"
    assert tally.vain("delegations") == [], "these lies never took effect"


def test_a_seed_repeats_itself() -> None:
    assert run(Plan(1, workload="delegations")) == run(Plan(1, workload="delegations"))


def _first_violation(name: str) -> tuple[str, str] | None:
    """A seed in which the broken code crashes, as on its own broken journal, says nothing about the oracles."""
    MUTANTS[name].apply()
    violations = (run(Plan(seed, workload="delegations")).violation for seed in range(200))
    return next(((name, violation) for violation in violations if violation and "\n  File " not in violation), None)


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        "recalls_not_waited_for",
        "copies_outlive_their_lease",
        "updates_not_journalled",
        "chains_replayed_as_new",
        "sent_updates_folded",
        "readers_never_wait",
        "heartbeats_ignored",
        "followed_leases_ignored",
        "late_read_passes_count",
        "step_before_the_flush",
        "anybody_ends_a_flush",
        "queuing_resumes_at_once",
    ],
)
def test_the_oracles_notice(name: str) -> None:
    found = _in_child(_first_violation, (name,), 600, "the simulator")
    assert found is not None
    assert found[1].startswith(("stale:", "order:", "lost:", "exactly once:"))
