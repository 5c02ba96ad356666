"""A cluster moves to other servers while clients work, and they notice nothing but a pause."""

import pytest

from tests.simulation.plans import clean, resizes_plan
from tests.simulation.runner import run
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def test_a_few_seeds_break_no_rule() -> None:
    total = clean(map(resizes_plan, range(4, 12))).total
    assert [path for path in ("requests under way at a move", "repairs by the mover") if not total[path]] == []


def test_one_seed_is_one_run_although_trio_shuffles_its_tasks() -> None:
    first: list[str] = []
    second: list[str] = []
    assert run(resizes_plan(7), first.append) == run(resizes_plan(7), second.append)
    assert first == second


@pytest.mark.long
def test_two_thousand_seeds_walk_every_path() -> None:
    """Two jobs are new interpreters, which run compiled code."""
    recursive = [Plan(seed, levels=((0, 1), (0, 1)), workload="resizes") for seed in range(2)]
    total = clean([*map(resizes_plan, range(2000)), *recursive], jobs=2).total
    assert [path for path in PATHS["resizes"] if not total[path]] == []
