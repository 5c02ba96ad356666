"""A cluster moves to other servers while clients work, and they notice nothing but a pause."""

from collections.abc import Iterable

import pytest

from tests.mutants.catalogue import MUTANTS
from tests.mutants.running import _in_child
from tests.simulation.campaign import MODES
from tests.simulation.runner import Workers, complaint, run
from tests.simulation.tally import PATHS, Tally
from tests.simulation.world import Plan

OLD_SETS = (*[(0, 0)] * 5, *[(0, 1)] * 2, *[(1, 1)] * 10, (1, 2), (2, 2))
"""These are the b and t of the old servers.  Small sets come more often, because they cost less."""


def plan_of(seed: int) -> Plan:
    return Plan(seed, *OLD_SETS[seed % len(OLD_SETS)], MODES[seed % 2], workload="resizes")


def _clean(plans: Iterable[Plan], jobs: int = 1) -> Tally:
    tally = Tally()
    with Workers(jobs) as workers:
        for outcome in workers.run(plans):
            assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"
            tally.add(outcome)
    return tally


def test_a_few_seeds_break_no_rule() -> None:
    total = _clean(map(plan_of, range(4, 12))).total
    assert [path for path in ("requests under way at a move", "repairs by the mover") if not total[path]] == []


def test_one_seed_is_one_run_although_trio_shuffles_its_tasks() -> None:
    first: list[str] = []
    second: list[str] = []
    assert run(plan_of(7), first.append) == run(plan_of(7), second.append)
    assert first == second


@pytest.mark.long
def test_two_thousand_seeds_walk_every_path() -> None:
    """Two jobs are new interpreters, which run compiled code."""
    recursive = [Plan(seed, levels=((0, 1), (0, 1)), workload="resizes") for seed in range(2)]
    total = _clean([*map(plan_of, range(2000)), *recursive], jobs=2).total
    assert [path for path in PATHS["resizes"] if not total[path]] == []


def _first_violation(name: str, why: str) -> tuple[str, str] | None:
    MUTANTS[name].apply()
    violations = (run(plan_of(seed)).violation or "" for seed in range(100))
    return next(((name, violation) for violation in violations if violation.startswith(why)), None)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("the_change_log_misses_histories", "loss:"),
        ("updates_are_numbered_anew_at_a_move", "twice:"),
        ("tombstones_are_no_news", "resurrection:"),
        ("pages_are_of_any_version", "rows:"),
        ("marks_are_not_copied", "rows:"),
    ],
)
def test_the_oracles_notice(name: str, why: str) -> None:
    found = _in_child(_first_violation, (name, why), 600, "the simulator")
    assert found is not None
    assert found[1].startswith(why)
