"""Objects are removed and reaped within moments, and nobody misses them or meets them again."""

import os

import pytest

from tests.simulation.plans import clean, reaping_plan
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def test_a_few_seeds_reap_and_break_no_rule() -> None:
    total = clean([reaping_plan(seed) for seed in (1, 2, 3, 5)]).total
    assert [path for path in ("rests", "closings", "burials", "inquests") if not total[path]] == []


def test_old_requests_reach_the_tombstones() -> None:
    assert "rogue exhume" not in clean([reaping_plan(seed) for seed in (1003, 1007, 1009)]).vain("burials")


def test_a_repair_ends_although_each_of_its_barriers_succeeds() -> None:
    """One of its objects is reaped, and the client has old histories of that from a server that is down."""
    clean([reaping_plan(10007)])


def test_a_query_asks_by_name_however_many_rounds_it_has_taken() -> None:
    """Only one server has the newest versions as its heads, and they are found after the first back-off."""
    clean([Plan(21438, 1, mode="liveness", workload="burials")])


@pytest.mark.long
def test_many_seeds_walk_every_path() -> None:
    plans = [reaping_plan(seed) for seed in range(1000, 1060)]
    plans += [reaping_plan(seed, b=b, t=t) for b, t in ((1, 2), (2, 2), (3, 3)) for seed in range(1000, 1006)]
    plans += [reaping_plan(seed, levels=((0, 1), (0, 1))) for seed in range(1000, 1002)]
    plans += [Plan(7024, 3, mode="liveness", workload="burials")]  # an object that came in parts rests and wakes
    plans += [reaping_plan(1064)]  # an update runs, and its answer is lost
    tally = clean(plans, len(os.sched_getaffinity(0)))
    assert [path for path in PATHS["burials"] if not tally.total[path]] == []
    assert tally.vain("burials") == []
