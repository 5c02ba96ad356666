"""``bench resize`` and ``bench snapshot`` run at a tiny size, and leave nothing behind."""

import signal
import subprocess
import sys

import pytest

from qunfs.bench.report.html_page import page
from qunfs.bench.system import processes_of
from qunfs.host import processes
from tests.bench.commands.commands import TIMEOUT_S, bench, place, result
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.long


__all__ = ["place"]

TINY = ("--files", "20", "--faults", "0", "--to", "1", "--transactions", "60")


@needs_fuse
@pytest.mark.parametrize("contents", ["local", "replicated"])
def test_a_resize_is_measured(place, contents):
    made = result("resize", *TINY, "--contents", contents, "--in", place)
    assert (made["b"], made["to_b"], made["contents"], made["durability"]) == (0, 1, contents, "sync")
    assert 0 < made["copy_s"] < made["seconds"]
    assert min(made["pause_s"], made["other_wait_s"], made["processor_ms_per_file"]) > 0
    assert made["servers_pause_s"] is not None
    assert made["memory_mib"] > 5
    assert (made["postmark_share"] is None) == (made["postmark_runs"] == 0)
    assert "the pause on the mount" in page([made], [])


@needs_fuse
@pytest.mark.parametrize(
    ("end", "code", "said"), [("Ctrl-C", 130, "nothing is left"), ("command dies", 1, "qunfs resize ended with -9")]
)
def test_a_run_that_ends_in_the_pause_leaves_neither_set_of_servers(place, end, code, said):
    words = [sys.executable, "-m", "qunfs.cli.main", "bench", "resize", *TINY, "--in", str(place)]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as child:
        before = []
        while "sealing" not in (line := child.stderr.readline()):
            assert line, "".join(before)
            before.append(line)
        if end == "Ctrl-C":
            child.send_signal(signal.SIGINT)
        else:
            (command,) = set(processes_of(place, "resize")) - {child.pid}
            processes.send_signal(command, signal.SIGKILL)
        _, errors = child.communicate(timeout=TIMEOUT_S)
    assert child.returncode == code, errors
    assert said in errors.splitlines()[-1]
    assert "Traceback" not in errors


def test_the_same_level_is_refused(place):
    ended = bench("resize", "--faults", "2", "--in", place)
    assert ended.returncode == 2
    assert "give another level" in ended.stderr


def test_a_snapshot_is_measured(place):
    made = result("snapshot", "--files", "20", "--faults", "0", "--repeat", "1", "--no-postmark", "--in", place)
    figures = {row["what"]: row["figure"] for row in made["snapshot"]}
    assert figures["first: stored, one copy, kB"] > 0
    assert {"100 files changed: seconds", "longest wait of a writer, s"} < figures.keys()
    assert "unchanged: seconds" in page([made], [])
