"""Rows go bad on several servers beside a liar, and every server repairs them."""

import pytest

from tests.simulation.campaign import DAMAGE, MODES
from tests.simulation.damage import DamageWorld
from tests.simulation.plans import clean
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full

FEW_SEEDS = {
    "damage-leases": (1, 2, 9),
    "damage-burials": (0, 1, 9),
    "damage-distant": (0, 1),
    "damage-idle": (0, 5, 11, 12),
    "damage-clocks": (0, 1, 6, 15),
}


def plan(seed: int, workload: str = "damage", **sizes: int) -> Plan:
    return Plan(seed, mode=MODES[seed % 2], workload=workload, **sizes)


def test_one_seed_breaks_no_rule() -> None:
    assert clean([plan(7)]).total["damage_repairs"]


def test_a_lost_record_may_stay_on_a_sibling_of_a_repaired_object() -> None:
    assert clean([Plan(400010, 0, 1, mode="liveness", workload="damage")]).total["damage_repairs"]


@pytest.mark.parametrize(("workload", "seeds"), FEW_SEEDS.items(), ids=FEW_SEEDS)
def test_a_few_seeds_of_each_combination_walk_its_paths(workload: str, seeds: tuple[int, ...]) -> None:
    total = clean(plan(seed, workload) for seed in seeds).total
    assert [path for path in PATHS[workload] if not total[path]] == []


@pytest.mark.parametrize(("seed", "n"), [(5, 7), (2, 9)])
def test_repairs_with_more_servers_than_needed(seed: int, n: int) -> None:
    world = DamageWorld(plan(seed, n=n))
    world.run()
    assert len(world.servers) == n
    assert world.seen["damage_repairs"]


@pytest.mark.long
@pytest.mark.parametrize("workload", DAMAGE)
def test_many_seeds_of_each_combination_and_size(workload: str) -> None:
    plans = [plan(seed, workload) for seed in range(40)]
    plans += [plan(seed, workload, **sizes) for sizes in ({"b": 2}, {"t": 2}, {"n": 7}, {"n": 9}) for seed in range(6)]
    total = clean(plans, jobs=2).total
    assert [path for path in PATHS[workload] if not total[path]] == []


@pytest.mark.long
def test_many_seeds_walk_every_path() -> None:
    total = clean(map(plan, range(200)), jobs=2).total
    assert [path for path in PATHS["damage"] if not total[path]] == []
