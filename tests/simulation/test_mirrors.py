"""A mirror that claims one moment is a consistent cut, and has all that was acknowledged before it began."""

import pytest

from tests.simulation.plans import clean, mirrors_plan
from tests.simulation.runner import run
from tests.simulation.tally import PATHS

pytestmark = pytest.mark.full


def test_a_few_seeds_break_no_rule() -> None:
    total = clean(map(mirrors_plan, range(6, 10))).total
    assert [path for path in ("moments in a hold", "repairs by the mirror") if not total[path]] == []


def test_one_seed_is_one_run() -> None:
    assert run(mirrors_plan(5)) == run(mirrors_plan(5))


@pytest.mark.long
def test_many_seeds_walk_every_path() -> None:
    total = clean(map(mirrors_plan, range(400)), jobs=2).total
    assert [path for path in PATHS["mirrors"] if not total[path]] == []
