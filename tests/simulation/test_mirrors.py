"""A mirror that claims one moment is a consistent cut, and has all that was acknowledged before it began."""

from dataclasses import replace

import pytest

from tests.mutants.catalogue import MUTANTS
from tests.mutants.running import _in_child
from tests.simulation import test_resizes
from tests.simulation.runner import run
from tests.simulation.tally import PATHS
from tests.simulation.test_resizes import _clean
from tests.simulation.world import Plan


def plan_of(seed: int) -> Plan:
    return replace(test_resizes.plan_of(seed), workload="mirrors")


def test_a_few_seeds_break_no_rule() -> None:
    total = _clean(map(plan_of, range(6, 10))).total
    assert [path for path in ("moments in a hold", "repairs by the mirror") if not total[path]] == []


@pytest.mark.full
def test_one_seed_is_one_run() -> None:
    assert run(plan_of(5)) == run(plan_of(5))


@pytest.mark.long
def test_many_seeds_walk_every_path() -> None:
    total = _clean(map(plan_of, range(400)), jobs=2).total
    assert [path for path in PATHS["mirrors"] if not total[path]] == []


def _first_violation(name: str, why: str) -> tuple[str, str] | None:
    MUTANTS[name].apply()
    violations = (run(plan_of(seed)).violation or "" for seed in range(100))
    return next(((name, violation) for violation in violations if violation.startswith(why)), None)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("any_pass_proves_a_moment", "cut:"),
        ("the_change_log_misses_histories", "loss:"),
        ("one_server_is_believed_about_rows", "rows:"),
        ("the_mirror_flushes_no_holder", "write-back:"),
    ],
)
def test_the_oracles_notice(name: str, why: str) -> None:
    found = _in_child(_first_violation, (name, why), 600, "the simulator")
    assert found is not None
    assert found[1].startswith(why)
