"""The tiers divide the tests among them, and lose none."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests import tiers
from tests.conftest import COLLECTED
from tests.tiers import FULL, LONG, QUICK, TIERS, entry_of, tier_of

ROOT = Path(__file__).parents[1]


@pytest.fixture
def collected(pytestconfig):
    narrowed = any(pytestconfig.getoption(option, None) for option in ("lf", "ignore", "ignore_glob"))
    if narrowed or pytestconfig.args_source != pytest.Config.ArgsSource.TESTPATHS:
        pytest.skip("needs to see all tests, and only some were collected")
    return pytestconfig.stash[COLLECTED]


def test_the_longest_entry_that_fits_counts(monkeypatch):
    entries = {"a": LONG, "a/b/test_c.py": FULL, "a/b/test_c.py::test_d": LONG, "a/b/test_c.py::test_d[e/f]": QUICK}
    monkeypatch.setattr(tiers, "TIERS", entries)
    assert tier_of("tests/a/b/test_z.py::test_d") == LONG
    assert tier_of("tests/a/b/test_c.py::test_dd[e/f]") == FULL
    assert tier_of("tests/a/b/test_c.py::test_d[e]") == LONG
    assert tier_of("tests/a/b/test_c.py::test_d[e/f]") == QUICK
    assert tier_of("tests/ab/test_c.py::test_d") == QUICK


def test_every_entry_decides_about_a_test(collected):
    """Else a test was renamed, and has changed its tier unnoticed."""
    assert TIERS.keys() - set(map(entry_of, collected)) == set()


def test_the_quick_tier_touches_every_folder(collected):
    def folder(nodeid):
        return Path(nodeid.partition("::")[0]).parent

    assert {folder(nodeid) for nodeid in collected if tier_of(nodeid) == QUICK} == set(map(folder, collected))


def test_a_file_that_is_named_runs_whole_unless_a_tier_is_given():
    def listed(*options):
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "tests/test_native.py", *options]
        said = subprocess.check_output(command, cwd=ROOT, text=True)
        return {tier_of(line) for line in said.splitlines() if "::" in line}

    assert listed() == {QUICK, FULL, LONG}
    assert listed("--full") == {QUICK, FULL}
