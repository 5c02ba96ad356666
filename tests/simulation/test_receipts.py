"""Calls that are repeated at other NFS servers take effect once, and the model notices when they do not."""

import pytest

from tests.mutants.catalogue import MUTANTS
from tests.mutants.running import _in_child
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


def _first_violation(name: str) -> tuple[str, str] | None:
    MUTANTS[name].apply()
    violations = (run(Plan(seed, workload="receipts")).violation for seed in range(30))
    return next(((name, violation) for violation in violations if violation), None)


@pytest.mark.parametrize("name", ["no_receipts", "lookups_have_the_last_word"])
def test_the_model_notices(name: str) -> None:
    found = _in_child(_first_violation, (name,), 600, "the simulator")
    assert found is not None
    assert found[1].startswith("no order explains")
