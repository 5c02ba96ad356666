"""Mounts with delegations keep their promises."""

import os

import pytest

from tests.simulation.plans import clean
from tests.simulation.runner import run
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def test_delegations_keep_their_promises() -> None:
    plans = [Plan(seed, b, workload="delegations") for b, seeds in ((1, 68), (2, 8), (3, 4)) for seed in range(seeds)]
    tally = clean(plans, len(os.sched_getaffinity(0)))
    assert [path for path in ("groups", *PATHS["delegations"]) if not tally.total[path]] == [], "no run saw these"
    assert tally.vain("delegations") == [], "these lies never took effect"


def test_a_seed_repeats_itself() -> None:
    assert run(Plan(1, workload="delegations")) == run(Plan(1, workload="delegations"))
