"""The tiers divide the tests among them, and lose none."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from qunfs.native import ROOT
from tests.support import durations
from tests.support.tiers import (
    BRIEF_S,
    COLLECTED,
    FULL,
    LONG,
    MARKS,
    MEDIUM,
    QUICK,
    SLOW_S,
    TIMEOUTS_S,
    case_of,
    has_no_quick_test,
    listed_from_s,
    tier_of,
)


@pytest.fixture
def collected(pytestconfig):
    narrowed = any(pytestconfig.getoption(option, None) for option in ("lf", "ignore", "ignore_glob"))
    if narrowed or pytestconfig.args_source != pytest.Config.ArgsSource.TESTPATHS:
        pytest.skip("needs to see all tests, and only some were collected")
    return pytestconfig.stash[COLLECTED]


def test_the_closest_mark_that_fits_counts():
    def tier(name, *closest_first):
        return tier_of(SimpleNamespace(name=name, nodeid=name, iter_markers=lambda: closest_first))

    full = pytest.mark.full
    long = pytest.mark.long
    one_case = pytest.mark.quick(cases=["e/f"])
    assert tier("test_d", long) == LONG
    assert tier("test_d[e/f]", full, long) == MEDIUM
    assert tier("test_d[e]", one_case, long, full) == LONG
    assert tier("test_d[e/f]", long, one_case, full) == QUICK
    assert tier("test_d", pytest.mark.pure) == QUICK


def test_the_medium_tier_leaves_out_slow_cases_and_mutants(monkeypatch):
    def tier(name, *marks):
        return tier_of(SimpleNamespace(name=name, nodeid=name, iter_markers=lambda: marks))

    monkeypatch.setattr(durations, "recorded", lambda: {"slow": 60.0, "fast": 0.1})
    names = ("slow", "tests/mutants/test_mutants.py::test_killed[one]", "fast", "new")
    assert [tier(name, pytest.mark.full) for name in names] == [FULL, FULL, MEDIUM, MEDIUM]
    assert tier("fast", pytest.mark.long) == LONG


def test_the_quick_tier_leaves_out_unmarked_cases_that_are_not_brief(monkeypatch):
    def case(name, *marks):
        return SimpleNamespace(name=name, nodeid=name, iter_markers=lambda: marks)

    monkeypatch.setattr(durations, "recorded", lambda: {"slow": 60.0, "noticeable": BRIEF_S, "brief": BRIEF_S / 2})
    assert [tier_of(case(name)) for name in ("slow", "noticeable", "brief", "new")] == [MEDIUM, MEDIUM, QUICK, QUICK]
    assert tier_of(case("slow", pytest.mark.quick)) == QUICK
    assert listed_from_s(case("new")) == BRIEF_S < listed_from_s(case("new", pytest.mark.full)) <= SLOW_S


@pytest.mark.full
def test_every_case_that_a_mark_names_exists(collected):
    """Otherwise a case was renamed, and has changed its tier unnoticed."""
    named = {
        (item.path, item.originalname, case)
        for item in collected
        for mark in item.iter_markers()
        if mark.name in MARKS
        for case in mark.kwargs.get("cases", ())
    }
    assert named
    assert named - {(item.path, item.originalname, case_of(item)) for item in collected} == set()


@pytest.mark.full
def test_the_quick_tier_touches_every_folder(collected):
    assert {item.path.parent for item in collected if tier_of(item) == QUICK} == {
        item.path.parent for item in collected
    }


@pytest.mark.full
def test_a_file_that_is_named_runs_whole_unless_a_tier_is_given():
    def listed(*options):
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "tests/test_native.py", *options]
        said = subprocess.check_output(command, cwd=ROOT, text=True)
        return {line for line in said.splitlines() if "::" in line}

    whole = listed()
    full = listed("--full")
    assert set() < listed("--quick") < full < whole
    assert whole - full == listed("-m", "long")


def test_every_package_has_a_folder_of_tests():
    packages = [path.parent.name for path in ROOT.glob("qunfs/*/__init__.py")]
    assert [name for name in packages if not any((ROOT / "tests" / name).rglob("test_*.py"))] == []


@pytest.mark.quick
def test_a_test_has_the_timeout_of_its_tier(request):
    assert request.node.get_closest_marker("timeout").args[0] in {TIMEOUTS_S[QUICK], request.config.option.timeout} - {
        None
    }


@pytest.mark.full
def test_the_quick_tier_leaves_out_no_file_with_a_quick_test(collected):
    assert [
        path for path in {item.path for item in collected if tier_of(item) == QUICK} if has_no_quick_test(path)
    ] == []
