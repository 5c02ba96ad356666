"""Everything works again once wrong clocks are corrected."""

import pytest

from tests.simulation.plans import clean
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def test_a_liar_and_a_slow_server_leave_no_doubt_after_a_correction() -> None:
    assert clean([Plan(133, 1, mode="liveness", workload="clocks")]).total["updates"]


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 60), marks=pytest.mark.long)], ids=["few", "many"])
def test_seeds_break_no_rule(seeds: range) -> None:
    total = clean([Plan(seed, 1, workload="clocks") for seed in seeds]).total
    assert [path for path in PATHS["clocks"] if not total[path]] == []
