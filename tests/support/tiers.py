"""The quick, medium, full and long tiers.  Each includes the ones before it.

A test is quick unless it or its module has the mark ``full`` or ``long``.  The closest mark counts, and one such as
``full(cases=["b=1"])`` applies only to the parametrized cases with those ids.  The medium tier has no mark: it takes
the ``full`` tests that are not recorded as slow, except the mutants, and the unmarked ones that are not brief.
"""

import re
from enum import IntEnum
from pathlib import Path

import pytest

from tests.support import durations


class Tier(IntEnum):
    QUICK = 0
    """Its tests must pass under any timing."""
    MEDIUM = 1
    FULL = 2
    """The tier that CI runs."""
    LONG = 3
    """All tests."""


QUICK, MEDIUM, FULL, LONG = Tier
MARKS = {tier.name.lower(): tier for tier in (QUICK, FULL, LONG)}
BRIEF_S = 0.05
"""The recorded duration from which the quick tier leaves a case out, unless it has the mark ``quick``."""
SLOW_S = 2.0
"""The recorded duration from which the medium tier leaves a case out."""
_MUTANTS = "tests/mutants/test_mutants.py::test_killed["
TIMEOUTS_S = {QUICK: 300, MEDIUM: 1800, FULL: 1800, LONG: 5400}
"""Time after which one test counts as hung, including its fixtures."""
COLLECTED = pytest.StashKey[list[pytest.Item]]()
"""Stash key for all collected tests, before any are deselected by tier."""
CURRENT = "QUNFS_TEST_TIER"
"""The environment variable that names the running test's tier."""


def case_of(item: pytest.Item) -> str:
    """Return the id of a parametrized case, or "" for a plain test."""
    return item.name.partition("[")[2][:-1]


def _marked_tier(item: pytest.Item) -> Tier | None:
    marks = [mark for mark in item.iter_markers() if mark.name in MARKS]
    for_case = [mark for mark in marks if case_of(item) in mark.kwargs.get("cases", ())]
    applying = for_case or [mark for mark in marks if not mark.kwargs]
    return MARKS[applying[0].name] if applying else None


def tier_of(item: pytest.Item) -> Tier:
    """Return the first tier that runs a test."""
    tier = _marked_tier(item)
    seconds = durations.recorded().get(item.nodeid, 0)
    if tier is None:
        return QUICK if seconds < BRIEF_S else MEDIUM
    is_slow = seconds >= SLOW_S or item.nodeid.startswith(_MUTANTS)
    return MEDIUM if tier == FULL and not is_slow else tier


def listed_from_s(item: pytest.Item) -> float:
    """Return the duration from which a case must be recorded."""
    return BRIEF_S if _marked_tier(item) is None else durations.LISTED_FROM_S


def has_no_quick_test(path: Path) -> bool:
    """Return whether a file's text shows that the quick tier need not import it."""
    text = path.read_bytes()
    return b"mark.quick" not in text and bool(re.search(rb"^pytestmark = \[?\s*pytest.mark.(full|long)\b", text, re.M))
