"""Objects are removed and buried within moments, and nobody misses them or meets them again."""

import os

import pytest

from tests.mutants.catalogue import MUTANTS
from tests.mutants.running import _in_child
from tests.simulation.campaign import MODES
from tests.simulation.runner import Workers, complaint, run
from tests.simulation.tally import PATHS, Tally
from tests.simulation.world import Plan


def _plan(seed: int, **options) -> Plan:
    return Plan(seed, mode=MODES[seed % 2], workload="burials", **options)


def _clean(plans: list[Plan], jobs: int = 1) -> Tally:
    tally = Tally()
    with Workers(jobs) as workers:
        for outcome in workers.run(plans):
            assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"
            tally.add(outcome)
    return tally


def test_a_few_seeds_bury_and_break_no_rule() -> None:
    total = _clean([_plan(seed) for seed in (1, 2, 3, 5)]).total
    assert [path for path in ("rests", "closings", "burials", "inquests") if not total[path]] == []


def test_a_repair_ends_although_each_of_its_barriers_succeeds() -> None:
    """One of its objects is buried, and the client has old histories of that from a server that is down."""
    _clean([_plan(10007)])


def test_a_query_asks_by_name_however_many_rounds_it_has_taken() -> None:
    """Only one server has the newest versions as its heads, and they are found after the first back-off."""
    _clean([Plan(21438, 1, mode="liveness", workload="burials")])


@pytest.mark.long
def test_many_seeds_walk_every_path() -> None:
    plans = [_plan(seed) for seed in range(1000, 1060)]
    plans += [_plan(seed, b=b, t=t) for b, t in ((1, 2), (2, 2), (3, 3)) for seed in range(1000, 1006)]
    plans += [_plan(seed, levels=((0, 1), (0, 1))) for seed in range(1000, 1002)]
    plans += [Plan(7024, 3, mode="liveness", workload="burials")]  # an object that came in parts rests and wakes
    tally = _clean(plans, len(os.sched_getaffinity(0)))
    assert [path for path in PATHS["burials"] if not tally.total[path]] == []
    assert tally.vain("burials") == []


def _first_violation(name: str, why: str) -> tuple[str, str] | None:
    MUTANTS[name].apply()
    violations = (run(_plan(seed)).violation or "" for seed in range(60))
    return next(((name, violation) for violation in violations if violation.startswith(why)), None)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("dead_objects_are_erased", "resurrection:"),
        ("buried_without_closing", "stuck:"),
        ("buried_homes_never_ran_anything", "answers:"),
        ("few_closers_bury", "burial:"),
        ("final_heads_are_closed", "burial:"),
        ("one_tombstone_buries", "burial:"),
        ("one_witness_is_enough", "vanished:"),
    ],
)
def test_the_oracles_notice(name: str, why: str) -> None:
    found = _in_child(_first_violation, (name, why), 600, "the simulator")
    assert found is not None
    assert found[1].startswith(why)
