"""Calls that are repeated at other NFS servers take effect once."""

import pytest

from tests.simulation.campaign import MODES
from tests.simulation.runner import complaint, run
from tests.simulation.tally import PATHS, Tally
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def test_repeated_calls_take_effect_once() -> None:
    tally = Tally(run(Plan(seed, mode=mode, workload="receipts")) for seed in range(6) for mode in MODES)
    assert [complaint(outcome) for outcome in tally.violations] == []
    assert [path for path in PATHS["receipts"] if not tally.total[path]] == [], "no run saw these"
    assert tally.total["histories legal"] >= 11
