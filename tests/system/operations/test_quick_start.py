"""The quick start, typed word for word, and the drills that it does not show."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from qunfs.admin import drill as drills
from qunfs.admin.health.collect import collect_servers
from qunfs.host.drill_faults import Fault
from tests.support.clusters import mounted, running
from tests.support.commands import here, told
from tests.support.private_network import GUIDES
from tests.support.programs import QUNFS, TIMEOUT_S, eventually, needs_fuse, qunfs

pytestmark = needs_fuse

SHORT = ("Create and start a cluster", "Mount it", "Outvote a liar", "Stop it")


def commands():
    """Yield each command of the page, with the heading of its section."""
    for section in (GUIDES.parent / "start/quick-start.md").read_text().split("\n## "):
        for block in re.findall(r"```sh\n(.*?)```", section, re.DOTALL):
            yield from ((section.partition("\n")[0], line) for line in block.splitlines())


def typed(line, directory):
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    options = {"cwd": directory, "env": environment, "text": True, "timeout": TIMEOUT_S}
    return subprocess.run(["sh", "-c", line], check=False, **streams, **options)


def is_over(drill):
    """Return whether the reader need not repeat the drill, as the page advises for a busy machine."""
    return drill.returncode != 0 or "server 2 outvoted" in drill.stdout


def problems(directory):
    return [(one["code"], one["server"]) for one in told("status", directory)["problem_details"]]


@pytest.mark.parametrize(
    "is_whole", [pytest.param(False, marks=pytest.mark.full), pytest.param(True, marks=pytest.mark.long)]
)
def test_the_quick_start_works(tmp_path, is_whole):
    said = {}
    with ExitStack() as stack:
        stack.callback(qunfs, "down", tmp_path / "c")
        for name in ("m1", "m2"):
            stack.callback(subprocess.run, ["fusermount3", "-quz", tmp_path / name], check=False)
        for heading, line in commands():
            if not is_whole and heading not in SHORT:
                continue
            if line.startswith("qunfs rebuild"):
                assert ("SERVER_LIES", 2) in problems(tmp_path / "c")
            ended = typed(line, tmp_path)
            if line.endswith("--check") and ended.returncode:
                ended = eventually(partial(typed, line, tmp_path), lambda one: one.returncode == 0)
            if "qunfs drill" in line and not is_over(ended):
                ended = eventually(partial(typed, line, tmp_path), is_over)
            assert ended.returncode == 0 or line == "qunfs status c", f"{line}: {ended.stdout}"
            said[line] = ended.stdout
    assert sum("server 2 outvoted" in text for text in said.values()) == 1
    assert said["cat m2/copy"].startswith("hello\n")


@pytest.mark.full
def test_a_server_dies_and_slows_down_without_harm_and_ends_the_drill_by_itself(tmp_path):
    with running(tmp_path / "c", b=0, t=1, clients=1) as made, mounted(made.directory, tmp_path / "m") as mount:
        drill = ["drill", made.directory, "--server", 2]

        def stage():
            replica = collect_servers(made).status.replicas.get(2)
            return replica and replica.drill

        assert qunfs(*drill, "lie", "--yes").returncode == 1
        assert here(*drill, "slow", "--", "sh", "-c", 'mkdir "$0"; exit 7', mount / "slow")[0] == 7
        with subprocess.Popen([*QUNFS, *map(str, drill), "die", "--for", "1h"]) as command:
            try:
                eventually(stage, lambda seen: seen == "die")
            finally:
                command.kill()
        assert ("SERVER_IN_DRILL", 2) in problems(made.directory)
        (mount / "dead").mkdir()
        assert here(*drill, "stop")[0] == 0
        assert stage() == ""
        drills.begin(made, None, 2, Fault.DIE, 1)
        eventually(stage, lambda seen: seen == "")
        eventually(lambda: problems(made.directory), lambda found: not found)
        assert sorted(os.listdir(mount)) == ["dead", "slow"]
