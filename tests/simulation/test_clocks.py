"""Everything works again once wrong clocks are corrected."""

import pytest

from tests.simulation.campaign import MODES
from tests.simulation.clocks import ClocksWorld
from tests.simulation.plans import clean
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def test_a_liar_and_a_slow_server_leave_no_doubt_after_a_correction() -> None:
    assert clean([Plan(133, 1, mode="liveness", workload="clocks")]).total["updates"]


@pytest.mark.parametrize(("mode", "stopped"), [("safety", 0), ("liveness", 1)])
def test_mounts_go_on_without_t_servers_in_liveness_mode(mode: str, stopped: int) -> None:
    world = ClocksWorld(Plan(0, 0, 1, mode, workload="clocks"))
    world.run()
    assert sum(server.is_faulty() for server in world.servers) == stopped


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 60), marks=pytest.mark.long)], ids=["few", "many"])
def test_seeds_break_no_rule(seeds: range) -> None:
    total = clean([Plan(seed, 1, mode=MODES[seed % 2], workload="clocks") for seed in seeds]).total
    assert [path for path in PATHS["clocks"] if not total[path]] == []
