"""What adversaries that never relent, and slow messages, may cost others."""

import pytest

from tests.simulation.bounds import rounds_alone_max
from tests.simulation.runner import Workers, complaint, options, run
from tests.simulation.shares import shares
from tests.simulation.world import Plan

pytestmark = pytest.mark.long


SIEGES = [
    Plan(1, workload="siege"),
    Plan(18, workload="siege"),  # Rivals attack through the one of two objects that has no turns.
    Plan(30, workload="siege"),
    Plan(0, malevolent=0, workload="siege"),
    Plan(1, mode="liveness", workload="siege"),
    Plan(3, 3, mode="liveness", workload="siege"),
    Plan(1, mode="liveness", levels=((0, 1), (0, 1)), workload="siege"),
]
SNAPSHOTS = range(11)


@pytest.mark.parametrize("plan", SIEGES, ids=lambda plan: f"--seed {plan.seed} {options(plan)}")
def test_a_siege(plan: Plan) -> None:
    """Histories stay short, nobody waits for ever, and whoever is alone with the liars is done soon."""
    outcome = run(plan)
    assert outcome.violation is None, complaint(outcome)
    assert outcome.seen["siege rounds"] > 100


def test_sieges_that_once_went_wrong() -> None:
    """By workers, which run compiled code: they are long."""
    plans = [Plan(1000368, 4, mode="liveness", workload="siege"), Plan(2000064, 5, workload="siege")]
    with Workers(len(plans)) as workers:
        assert [outcome.violation for outcome in workers.run(plans)] == [None, None]


@pytest.mark.parametrize("malevolent", [0, 1])
def test_joint_reads_among_slow_messages(malevolent: int) -> None:
    for seed in SNAPSHOTS:
        outcome = run(Plan(seed, malevolent=malevolent, workload="snapshots"))
        assert outcome.violation is None, complaint(outcome)
        assert outcome.completed >= 20


def test_a_run_names_all_bounds_that_it_exceeds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.simulation.siege.RECORDS_MAX", 0)
    monkeypatch.setattr("tests.simulation.siege.wait_max_s", lambda delay_s: 0.1)
    said = run(Plan(1, malevolent=0, workload="siege")).violation
    assert said is not None
    assert "histories: " in said
    assert "progress: " in said


def test_who_is_alone_may_not_take_longer_than_the_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.simulation.siege.rounds_alone_max", lambda b, objects: 0)
    monkeypatch.setattr("tests.simulation.siege.ALONE_AFTER_S", 0.2)
    said = run(Plan(1, malevolent=0, mode="liveness", workload="siege")).violation
    assert said is not None
    assert "alone, is not done after 1 round trips" in said


def test_the_bound_grows_with_b_and_with_objects() -> None:
    assert rounds_alone_max(1, 1) < rounds_alone_max(2, 1) < rounds_alone_max(1, 2)


def test_one_seed_is_one_siege(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.simulation.siege.ALONE_AFTER_S", 1.0)

    def trace() -> list[str]:
        lines: list[str] = []
        run(Plan(4, mode="liveness", workload="siege"), lines.append)
        return lines

    assert trace() == trace()


@pytest.mark.full
def test_correct_clients_beside_five_that_fight_for_one_object_keep_a_tenth() -> None:
    [share] = shares(1, (5,), seconds=6.0)
    assert share >= 0.1
