"""Updates that come late destroy nothing, arrive once and are reported truly."""

import os

import pytest

from tests.simulation.plans import clean, outages_plan
from tests.simulation.runner import run
from tests.simulation.tally import PATHS

pytestmark = pytest.mark.full


def test_a_few_seeds_break_no_rule() -> None:
    total = clean([*map(outages_plan, range(6)), outages_plan(0, t=2), outages_plan(1, t=2)]).total
    assert [path for path in ("updates replayed", "outages", "pauses", "burials") if not total[path]] == []


def test_a_seed_repeats_itself() -> None:
    assert run(outages_plan(1)) == run(outages_plan(1))


def test_many_seeds_walk_every_path() -> None:
    plans = [
        outages_plan(seed, b, t) for b, t, seeds in ((1, None, 60), (1, 2, 30), (2, None, 6)) for seed in range(seeds)
    ]
    tally = clean(plans, len(os.sched_getaffinity(0)))
    assert [path for path in PATHS["outages"] if not tally.total[path]] == []
    assert tally.vain("outages") == []


def test_a_mount_that_only_takes_an_object_causes_no_conflict() -> None:
    """One mount has queued a chmod and is cut off.  Another takes the file, as before a removal, and leaves it."""
    clean([outages_plan(74)])


def test_a_refused_rewrite_takes_its_rename_along_although_a_truncation_follows() -> None:
    clean([outages_plan(201999, 2)])
