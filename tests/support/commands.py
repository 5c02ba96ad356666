"""What the tests of status, top, inspect, trace and the metrics share."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from qunfs.cli import main
from qunfs.cli.program import program
from qunfs.cluster import Cluster
from qunfs.host import processes
from tests.support.other_clock import AHEAD_S

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 90.0
ASYNC = ["--durability", "async"]


@pytest.fixture(autouse=True)
def default_garbage_collector(monkeypatch):
    """Keep a command that runs in pytest's process from scanning its whole heap and retuning it for later tests."""
    monkeypatch.setattr(main, "raise_threshold", lambda: None)


def here(*words: object) -> tuple[int, str]:
    """A command in this process: its exit code and output."""
    line = list(map(str, words))
    done = CliRunner().invoke(program(line), line, catch_exceptions=False)
    return done.exit_code, done.output


def run_here(*words: object) -> None:
    """Run a command that must succeed in this process, which saves a start of Python.  Daemons are still processes.

    Unlike :func:`here`, this leaves the standard streams alone, so other threads may run commands meanwhile.
    """
    line = list(map(str, words))
    assert not get_command(program(line)).main(line, "qunfs", standalone_mode=False), line


def reported(*words: object) -> tuple[int, Any]:
    """Run a command with ``--json`` in this process, and return its exit code and its parsed standard output."""
    line = [*map(str, words), "--json"]
    done = CliRunner().invoke(program(line), line, catch_exceptions=False)
    assert done.stdout, done.stderr
    return done.exit_code, json.loads(done.stdout)


def told(*words: object) -> Any:
    return json.loads(here(*words, "--json")[1])


def fits(text: str) -> bool:
    """Commands to be copied are as long as their paths."""
    return all(len(line) <= 80 for line in text.splitlines() if ": qunfs " not in line)


def restart(made: Cluster, server: int, *arguments: str, module: str = processes.SERVE) -> None:
    processes.stop(made, [server])
    processes.start_and_wait(made, [server], [*ASYNC, *arguments], module=module)


def restart_with_a_wrong_clock(made: Cluster, server: int, ahead_s: int, *arguments: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(AHEAD_S, str(ahead_s))
        patch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
        restart(made, server, *arguments, module="tests.support.other_clock serve")
