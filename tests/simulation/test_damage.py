"""Rows go bad on several servers beside a liar, and every server repairs them."""

import pytest

from tests.simulation.campaign import MODES
from tests.simulation.plans import clean
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def plan(seed: int) -> Plan:
    return Plan(seed, mode=MODES[seed % 2], workload="damage")


def test_one_seed_breaks_no_rule() -> None:
    assert clean([plan(7)]).total["damage_repairs"]


def test_a_lost_record_may_stay_on_a_sibling_of_a_repaired_object() -> None:
    assert clean([Plan(400010, 0, 1, mode="liveness", workload="damage")]).total["damage_repairs"]


@pytest.mark.long
def test_many_seeds_walk_every_path() -> None:
    total = clean(map(plan, range(200)), jobs=2).total
    assert [path for path in PATHS["damage"] if not total[path]] == []
