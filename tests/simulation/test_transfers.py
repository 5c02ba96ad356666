"""The sum of balances holds under concurrent transfers, killed clients, malevolent clients and liars."""

import pytest

from tests.simulation.campaign import MODES
from tests.simulation.plans import clean
from tests.simulation.runner import run
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def plan_of(seed: int) -> Plan:
    return Plan(seed, mode=MODES[seed % 2], workload="transfers")


def test_one_seed_is_one_run() -> None:
    assert run(plan_of(1)) == run(plan_of(1), lambda _line: None)


def test_some_seeds_walk_every_path() -> None:
    total = clean(map(plan_of, range(16))).total
    assert [path for path in PATHS["transfers"] if not total[path]] == []


@pytest.mark.long
def test_hundreds_of_seeds_break_no_rule() -> None:
    assert clean(map(plan_of, range(300)), jobs=2).vain("transfers") == []
