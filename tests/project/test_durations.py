"""The plugin that measures the durations of tests."""

import subprocess
import sys

import pytest

from qunfs.native import ROOT
from tests.support import durations

pytestmark = pytest.mark.full

CONFTEST = """
import _pytest.timing, pytest
from tests.support import durations

spent = []
durations.perf_counter = _pytest.timing.perf_counter = lambda: float(sum(spent))

def pytest_configure(config):
    config.pluginmanager.register(durations.Stopwatch(lambda item: 0.25 if item.name == "test_listed" else 1))

@pytest.fixture(scope="session")
def spend():
    return spent.append

@pytest.fixture(scope="module")
def cluster(spend):
    spend(10)

@pytest.fixture(scope="module")
def mount(request, spend):
    request.getfixturevalue("cluster")
    spend(2)
"""
TESTS = """
def test_first(mount): pass
def test_second(cluster, spend): spend(3)
def test_fast(spend): spend(0.5)
def test_listed(spend): spend(0.25)
"""


@pytest.mark.parametrize("workers", ["0", "1"])
def test_the_users_of_a_fixture_share_its_time(tmp_path, workers):
    for name, text in {"conftest.py": CONFTEST, "test_a.py": TESTS, "pytest.ini": ""}.items():
        (tmp_path / name).write_text(text)
    subprocess.run([sys.executable, "-m", "pytest", "-n", workers, tmp_path], cwd=ROOT, check=True)
    expected = {"test_a.py": 15.75, "test_a.py::test_first": 7, "test_a.py::test_second": 8}
    expected["test_a.py::test_listed"] = 0.25
    assert durations.read(tmp_path / durations.MEASURED) == expected
