"""Answers under read leases are never stale."""

import pytest

from tests.simulation.plans import clean, read_leases_plan
from tests.simulation.read_leases import WORLDS, LeasedLedgers
from tests.simulation.tally import PATHS


@pytest.mark.full
@pytest.mark.parametrize("seed", [15, 56, 38, 54])
def test_a_run_of_each_kind_uses_and_recalls_leases(seed: int) -> None:
    total = clean([read_leases_plan(seed)]).total
    assert all(total[path] for path in ("read lease hits", "read lease recalls", "updates_delayed_by_leases"))


@pytest.mark.long
@pytest.mark.parametrize("kind", range(len(WORLDS)))
def test_many_runs_of_each_kind_walk_every_path(kind: int) -> None:
    plans = [read_leases_plan(seed, b) for b, end in ((1, 140), (2, 10)) for seed in range(kind, end, len(WORLDS))]
    total = clean(plans, jobs=2).total
    assert [path for path in PATHS["read-leases"] if not total[path]] == []
    assert total["permissions leased through a change"] or not issubclass(WORLDS[kind], LeasedLedgers)
