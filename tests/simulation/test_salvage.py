"""Any four of six disks hold everything that is established, during a run and after it, whatever a liar shows."""

from collections import Counter
from collections.abc import Iterable, Sequence

import pytest

from tests.simulation.runner import WORKLOADS
from tests.simulation.salvage import check_salvage
from tests.simulation.watched import Change
from tests.simulation.world import Plan

pytestmark = pytest.mark.full
EVERY = 97
"""Number of commits between two salvages."""


def salvaged(plans: Iterable[Plan]) -> Counter[str]:
    seen: Counter[str] = Counter()
    for plan in plans:
        seen += run_salvaging(plan)
    return seen


def run_salvaging(plan: Plan) -> Counter[str]:
    world = WORKLOADS[plan.workload](plan)
    committed = world.committed

    def salvage_sometimes(server: int, changes: Sequence[Change]) -> None:
        committed(server, changes)
        world.seen["commits"] += 1
        if world.seen["commits"] % EVERY == 0:
            check_salvage(world)

    world.committed = salvage_sometimes
    world.run()
    assert check_salvage(world), plan
    return world.seen


def test_a_few_seeds_lose_nothing() -> None:
    seen = salvaged(Plan(seed, workload=workload) for workload in ("ledgers", "files", "burials") for seed in (4, 5))
    assert seen["salvaged unfinished updates"]


@pytest.mark.long
def test_many_seeds_lose_nothing() -> None:
    seen = salvaged(Plan(seed, workload=workload) for workload in ("ledgers", "files", "burials") for seed in range(70))
    assert seen["salvaged rivals"]
    assert seen["salvages from fewer disks"]


@pytest.mark.long
@pytest.mark.parametrize(("b", "t"), [(0, 1), (1, 2)])
def test_other_sizes_lose_nothing(b: int, t: int) -> None:
    assert salvaged(Plan(seed, b, t) for seed in range(10))["salvages"]
