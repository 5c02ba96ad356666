"""A forked process of ``tests/support/fork_server.py`` has what a newly started one has."""

import json
import os
import resource
import signal
import subprocess
import sys

import pytest

from qunfs.native import ROOT
from tests.support import self_description
from tests.support.programs import TIMEOUT_S

COMMAND = [sys.executable, "-m", self_description.__name__]


@pytest.fixture(autouse=True)
def _forking(request):
    if request.config.option.real_starts:
        pytest.skip("needs forked processes")


def described(*words, **options):
    """Return a process's description of itself, and whether it was forked."""
    options = {"cwd": ROOT, "input": b"", "stdout": subprocess.PIPE, "timeout": TIMEOUT_S} | options
    found = json.loads(subprocess.run([*COMMAND, *words], check=True, **options).stdout)
    return found, found.pop("is_forked")


@pytest.mark.parametrize("options", [{}, {"start_new_session": True}, {"process_group": 0}], ids=str)
@pytest.mark.parametrize("variables", [{}, {"QUNFS_PURE": "1"}, {"PYTHONSAFEPATH": "1"}], ids=str)
def test_it_differs_in_nothing_that_it_can_tell(request, tmp_path, options, variables):
    described()  # The servers are older than the changes below.
    described()
    environment = os.environ | variables | {"PYTHONPATH": str(ROOT), "ODD": "a=b\n\udcff"}
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1000, limits[1]))
    request.addfinalizer(lambda: resource.setrlimit(resource.RLIMIT_NOFILE, limits))
    umask = os.umask(0o027)
    request.addfinalizer(lambda: os.umask(umask))
    handler = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    request.addfinalizer(lambda: signal.signal(signal.SIGHUP, handler))
    with (tmp_path / "passed").open("w") as passed, (tmp_path / "log").open("w") as log:
        given = options | {"cwd": tmp_path, "env": environment, "stderr": log, "pass_fds": [passed.fileno()]}
        forked, is_forked = described("", "a b", **given)
        real, is_real_forked = described("", "a b", preexec_fn=int, **given)
    assert (is_forked, is_real_forked) == (True, False)
    assert forked == real
    assert forked["parent"] == os.getpid()


@pytest.mark.parametrize(("ending", "code"), [("3", 3), ("a message", 1), ("raise", 1), ("kill", -signal.SIGTERM)])
def test_the_caller_learns_how_it_ended(ending, code):
    assert subprocess.run([*COMMAND, "--end", ending], cwd=ROOT, capture_output=True).returncode == code


def test_its_own_children_are_forked_too_and_inherit_its_priority():
    found, is_forked = described("--nested")
    assert is_forked
    assert found["scheduling"] == [min(19, os.nice(0) + 1), os.SCHED_BATCH]


def test_what_a_fork_cannot_obey_is_started_for_real(tmp_path):
    assert not described(env=os.environ | {"PYTHONHASHSEED": "1"})[1]
    assert not described(env=os.environ | {"PYTHONPATH": str(tmp_path)})[1]


@pytest.mark.real_starts
def test_a_test_can_ask_for_real_starts():
    assert not described()[1]


@pytest.mark.real_starts
def test_a_session_within_a_test_leaves_real_starts_on():
    assert pytest.main(["--collect-only", "-q", __file__]) == 0
    assert not described()[1]


def test_consecutive_processes_differ_in_their_hash_seeds_and_random_numbers():
    printed = [subprocess.check_output([*COMMAND, "--chance"], cwd=ROOT).split() for _ in range(4)]
    hashes, *numbers = map(set, zip(*printed, strict=True))
    assert len(hashes) > 1
    assert list(map(len, numbers)) == [4, 4]
