"""``--repeat`` and ``--races`` run tests again with fresh fixtures, and hide no failure."""

import os
import subprocess
import sys
from collections import Counter

import pytest

from qunfs.native import ROOT

pytestmark = pytest.mark.full

SUITE = """
import itertools, os, threading, pytest, trio
from tests.support import repeat

now, runs = [0.0], itertools.count()
repeat.perf_counter = lambda: now[0]

def note(name):
    with open("notes", "a") as notes:
        print(name, file=notes)

@pytest.fixture(scope="module")
def process():
    os.system("true")
    yield
    note("shared")

@pytest.fixture(autouse=True)
def own(request):
    note(request.node.name)

@pytest.mark.timeout(600, method="thread")
def test_starts(process):
    assert sum(isinstance(thread, threading.Timer) for thread in threading.enumerate()) == 1
def test_shares(process): now[0] += 1
def test_pure(): pass
def test_clock(): trio.run(trio.sleep, 0)
def test_thread():
    threading.Thread().start()
    assert next(runs) != 1
"""


@pytest.mark.parametrize(
    ("options", "short", "slow", "pure"),
    [(["--repeat=4"], 4, 4, 4), (["--repeat=4", "-n1"], 4, 4, 4), (["--races"], 300, 30, 2)],
)
def test_each_run_counts(tmp_path, options, short, slow, pure):
    (tmp_path / "test_it.py").write_text(SUITE)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.repeat", *options]
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
    ended = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert ended.returncode == 1
    assert f"1 failed, {3 * short + slow + pure - 1} passed" in ended.stdout
    expected = dict.fromkeys(("test_starts", "test_clock", "test_thread"), short)
    expected |= {"test_shares": slow, "test_pure": pure, "shared": 1}
    assert Counter((tmp_path / "notes").read_text().split()) == expected
