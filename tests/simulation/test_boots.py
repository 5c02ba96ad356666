"""Servers start with missing, swapped and old disks, and nothing is lost once the right ones are back."""

import pytest

from qunfs.protocol.replica.startup import Startup
from tests.simulation.campaign import MODES
from tests.simulation.plans import clean, first_violation
from tests.simulation.tally import PATHS
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


def plan(seed: int, b: int = 1, t: int | None = None) -> Plan:
    return Plan(seed, b, t, MODES[seed % 2], workload="boots")


def test_a_few_seeds_break_no_rule() -> None:
    total = clean(map(plan, range(8))).total
    assert [path for path in ("waits for a disk", "incarnations begun", "salvages") if not total[path]] == []


def test_the_right_disks_work_after_all_servers_have_passed_for_new() -> None:
    assert clean([plan(99)]).total["wrong disks passed"] == 1


@pytest.mark.pure
def test_an_incarnation_that_cannot_be_rebuilt_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Startup, "_can_be_rebuilt", lambda self: len(self._replies) >= self._quorums.q - 1)
    assert first_violation(map(plan, range(20)), lambda violation: violation.startswith("disks: "))


@pytest.mark.long
def test_many_seeds_walk_every_path() -> None:
    tally = clean([*map(plan, range(1000)), *(plan(seed, b, 2) for seed in range(10) for b in (1, 2))], jobs=2)
    assert [path for path in PATHS["boots"] if not tally.total[path]] == []
    assert tally.vain("boots") == []
