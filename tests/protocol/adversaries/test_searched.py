"""Random schedules lose nothing that is established; where a rule is broken, they do."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

from qunfs.protocol.model import classify
from tests.mutants.catalogue import MUTANTS
from tests.mutants.patching import replace
from tests.protocol.adversaries.search import search, shrunk

pytestmark = pytest.mark.full


def _copy_without_a_repairable_set():
    replace(classify._may_be_established, lambda quorums, holders, builders: quorums.exceeds_malevolent(holders))


BROKEN = {
    "a minority's barrier binds": MUTANTS["copy_at_a_repairable_barrier"].apply,
    "whatever more than liars hold is copied": _copy_without_a_repairable_set,
    "what a copy builds on is forgotten": MUTANTS["nothing_is_proved"].apply,
}


def _loses_something(name):
    BROKEN[name]()
    return any(search(seed, 1000, [(1, 2)], [2]) for seed in range(20))


@pytest.mark.parametrize("seed", range(5))
def test_nothing_established_is_lost(seed):
    found = search(seed)
    assert found is None, (found.why, shrunk(found))


@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_rule_loses_something(name):
    """In a child process, because a mutant cannot be undone."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as child:
        assert child.submit(_loses_something, name).result()
