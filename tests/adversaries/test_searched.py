"""Random schedules lose nothing that is established; where a rule is broken, they do."""

import pytest

from qunfs.protocol.model import classify as c
from qunfs.protocol.replica import acceptance as a
from tests.adversaries.search import search, shrunk
from tests.mutants.mutant import rewrite

BROKEN = {
    "a minority's barrier binds": (
        c.classify,
        "quorums.contains_quorum(orders[bar_cand])",
        "quorums.contains_repairable(orders[bar_cand])",
    ),
    "whatever more than liars hold is copied": (
        c._source,
        "quorums.contains_repairable(mask | builders.get(segment[0], 0))",
        "True",
    ),
    "what a copy builds on is forgotten": (
        a._base,
        "return history.head if is_proven else history.base",
        "return history.base",
    ),
}


@pytest.mark.parametrize("seed", range(5))
def test_nothing_established_is_lost(seed):
    found = search(seed)
    assert found is None, (found.why, shrunk(found))


@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_rule_loses_something(name):
    function, rule, instead = BROKEN[name]
    code = function.__code__
    rewrite(function, (rule, instead))
    try:
        assert any(search(seed, 1000, [(1, 2)], [2]) for seed in range(20))
    finally:
        function.__code__ = code
