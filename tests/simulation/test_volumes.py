"""Confined clients reach nothing outside their volumes, even with help from lying servers."""

from collections.abc import Callable

import pytest

from qunfs.objects import REGISTRY
from qunfs.protocol.model.operation import Operation
from tests.simulation.campaign import MODES
from tests.simulation.plans import clean, first_violation
from tests.simulation.runner import run
from tests.simulation.tally import PATHS
from tests.simulation.volumes_oracles import VolumeOracles
from tests.simulation.world import Plan

pytestmark = pytest.mark.full


FAULTS = (*[(1, None)] * 13, (1, 2), (2, None))
"""The values of b and t.  Small clusters come more often, because they cost less."""


def plan_of(seed: int) -> Plan:
    return Plan(seed, *FAULTS[seed % len(FAULTS)], MODES[seed % 4 == 3], workload="volumes")


def test_a_few_seeds_break_no_rule() -> None:
    total = clean(map(plan_of, range(3))).total
    assert [path for path in ("dir updates refused", "queries refused", "updates inside") if not total[path]] == []


def test_one_seed_is_one_run() -> None:
    assert run(plan_of(1)) == run(plan_of(1), lambda _line: None)


def test_tens_of_seeds_walk_every_path() -> None:
    total = clean(map(plan_of, range(40)), jobs=2).total
    assert [path for path in PATHS["volumes"] if not total[path]] == []


@pytest.mark.long
def test_a_thousand_seeds_break_no_rule() -> None:
    assert clean(map(plan_of, range(1000)), jobs=2).vain("volumes") == []


def _exempt(monkeypatch: pytest.MonkeyPatch, is_exempt: Callable[[Operation], bool]) -> None:
    """Make the replicas skip the confinement check for some operations."""
    check = REGISTRY.stays_within
    assert check is not None
    monkeypatch.setattr(REGISTRY, "stays_within", lambda top, call, views: is_exempt(call) or check(top, call, views))


@pytest.mark.parametrize(
    ("is_exempt", "why"),
    [
        pytest.param(lambda call: call.home != 0, "admission:", id="updates"),
        pytest.param(lambda call: bool(call.members), "admission:", id="groups"),
        pytest.param(lambda call: call.method == "lock.publish", "admission:", id="locks"),
        # A rogue's queries carry a time, unlike the one that a replica adds to LOOKUP.
        pytest.param(lambda call: not call.home and call.client_time != 0, "disclosure:", id="queries"),
        pytest.param(lambda call: call.client_time == 0, "disclosure:", id="follow-ups"),
    ],
)
def test_the_oracles_notice_a_missing_check(
    monkeypatch: pytest.MonkeyPatch, is_exempt: Callable[[Operation], bool], why: str
) -> None:
    _exempt(monkeypatch, is_exempt)
    assert first_violation(map(plan_of, range(40))).startswith(why)


@pytest.mark.parametrize("method", ["dir.create", "lock.publish", "group", "chain"])
def test_the_oracles_notice_an_established_change(monkeypatch: pytest.MonkeyPatch, method: str) -> None:
    _exempt(monkeypatch, lambda call: call.method == method)
    monkeypatch.setattr(VolumeOracles, "report_admission", lambda *_: None)
    assert first_violation(map(plan_of, range(40))).startswith("confinement:")


@pytest.mark.pure
@pytest.mark.parametrize("module", ["naming", "rename"])
def test_the_oracles_notice_a_name_in_another_volume(monkeypatch: pytest.MonkeyPatch, module: str) -> None:
    monkeypatch.setattr(f"qunfs.objects.{module}.require_same_volume", lambda *_: None)
    assert first_violation(map(plan_of, range(40))).startswith("volume numbers:")
