"""The runs that tests make of each workload, and helpers to judge them."""

from collections.abc import Callable, Iterable
from dataclasses import replace

from tests.simulation.campaign import MODES
from tests.simulation.runner import Workers, complaint, run
from tests.simulation.tally import Tally
from tests.simulation.world import Plan


def clean(plans: Iterable[Plan], jobs: int = 1) -> Tally:
    """Run the plans, assert that none breaks a rule, and return what they saw."""
    tally = Tally()
    with Workers(jobs) as workers:
        for outcome in workers.run(plans):
            assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"
            tally.add(outcome)
    return tally


def first_violation(plans: Iterable[Plan], is_wanted: Callable[[str], bool] = bool) -> str:
    """Run the plans until one has a violation that is wanted, and return that, or "" if none has."""
    violations = filter(None, (run(plan).violation for plan in plans))
    return next(filter(is_wanted, violations), "")


def reaping_plan(seed: int, **options) -> Plan:
    return Plan(seed, mode=MODES[seed % 2], workload="burials", **options)


def locks_plan(seed: int, b: int = 1) -> Plan:
    return Plan(seed, b, mode=("safety", "liveness")[seed % 2], workload="locks")


def read_leases_plan(seed: int, b: int = 1) -> Plan:
    return Plan(seed, b, mode=MODES[seed % 2], workload="read-leases")


def outages_plan(seed: int, b: int = 1, t: int | None = None) -> Plan:
    return Plan(seed, b, t, workload="outages")


OLD_SETS = (*[(0, 0)] * 5, *[(0, 1)] * 2, *[(1, 1)] * 10, (1, 2), (2, 2))
"""These are the b and t of the old servers.  Small sets come more often, because they cost less."""


def resizes_plan(seed: int) -> Plan:
    return Plan(seed, *OLD_SETS[seed % len(OLD_SETS)], MODES[seed % 2], workload="resizes")


def mirrors_plan(seed: int) -> Plan:
    return replace(resizes_plan(seed), workload="mirrors")
