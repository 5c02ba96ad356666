"""Updates that run as riders keep every promise, beside liars and malevolent fronts and waiters."""

import os
import subprocess
import sys

import pytest

from tests.simulation.campaign import MODES
from tests.simulation.parts import ROOT
from tests.simulation.plans import clean
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def test_tens_of_seeds_walk_every_path() -> None:
    sizes = ((1, 30), (2, 2))
    plans = [Plan(seed, b, mode=MODES[seed % 2], workload="crowd") for b, seeds in sizes for seed in range(seeds)]
    tally = clean(plans, len(os.sched_getaffinity(0)))
    assert [path for path in PATHS["crowd"] if not tally.total[path]] == [], "no run saw these"
    assert tally.vain("crowd") == [], "these lies never took effect"
    assert tally.total["rides"] >= 5 * len(plans)
    assert tally.total["histories legal"] >= 0.9 * len(plans), "too many histories were too long or given up"


@pytest.mark.parametrize(
    ("mutant", "why"),
    [
        ("called_offers_stay", "riders: "),
        ("failures_leave_their_offers", "offers: "),
        ("offers_overtake_later_updates", "offers: "),
    ],
)
def test_a_few_seeds_see_a_broken_rule(mutant: str, why: str) -> None:
    script = (
        f"from tests.mutants.client.riders import {mutant}; from tests.simulation.__main__ import main; {mutant}(); "
        "raise SystemExit(main(['--seeds', '3-99', '--workload', 'crowd']))"
    )
    ended = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 1, ended.stderr
    assert why in ended.stdout.partition("\n")[0]
