"""``bench soak`` and ``bench room`` at a tiny size."""

import json
import signal
import subprocess
import sys

import pytest

from qunfs.bench.harness.result_format import complaints
from qunfs.bench.system import processes_of
from qunfs.host import processes
from tests.bench.commands.commands import TIMEOUT_S, bench, place, result
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.long


__all__ = ["place"]

SMALL = ("--faults", "0", "--files", "20")


@needs_fuse
@pytest.mark.parametrize(
    ("contents", "more"), [("local", set()), ("replicated", {"block server 0", "upkeep"})], ids=["local", "replicated"]
)
def test_soak_samples_every_process(place, tmp_path, contents, more):
    made = result("soak", *SMALL, "--minutes", "0.1", "--contents", contents, "--in", place, "--plot", tmp_path)
    assert made["checked"]
    assert sum(sample["operations"] for sample in made["samples"]) == made["operations"]
    last = made["samples"][-1]["processes"]
    assert last.keys() == {"mount", "replica 0", *more}
    assert all(one["memory_mb"] > 5 for one in last.values())
    assert last["replica 0"]["dead_objects"] + last["replica 0"]["tombstones"] == made["operations"]
    assert {"operations/s", "memory of all, MB", "disk of all, MB"} <= {row["what"] for row in made["drift"]}
    assert (tmp_path / "soak.png").exists()


@needs_fuse
def test_soak_keeps_below_its_rate(place):
    made = result("soak", *SMALL, "--minutes", "0.1", "--rate", "2", "--in", place)
    assert 6 <= made["operations"] <= 2 * made["samples"][-1]["at_s"] + 2


@needs_fuse
@pytest.mark.parametrize(("end", "code", "said"), [("Ctrl-C", 130, "nothing is left"), ("mount dies", 1, "mnt")])
def test_a_soak_that_is_cut_short_leaves_what_it_has(place, tmp_path, end, code, said):
    file = tmp_path / "soak.json"
    words = ["bench", "soak", *SMALL, "--minutes", "0.5", "--in", str(place), "--json", str(file)]
    with subprocess.Popen([sys.executable, "-m", "qunfs.cli.main", *words], stderr=subprocess.PIPE, text=True) as child:
        assert any("ops/s" in line for line in child.stderr)
        if end == "Ctrl-C":
            child.send_signal(signal.SIGINT)
        else:
            processes.send_signal(processes_of(place, "mount")[0], signal.SIGKILL)
        _, errors = child.communicate(timeout=TIMEOUT_S)
    assert child.returncode == code, errors
    assert "Traceback" not in errors
    assert said in errors.splitlines()[-1] or "mount has ended" in errors
    made = json.loads(file.read_text())
    assert complaints(made) == []
    assert 5 <= len(made["samples"]) < 30
    assert not made["checked"]


@needs_fuse
@pytest.mark.parametrize(
    ("words", "code"), [(("--minutes", "nan"), 2), (("--times", "rest=1s"), 1), (("-o", "nonsense"), 1)]
)
def test_soak_refuses_wrong_options(place, words, code):
    ended = bench("soak", *SMALL, *words, "--in", place)
    assert ended.returncode == code
    assert "Traceback" not in ended.stderr


def test_room_is_within_its_floors(place):
    made = result("room", "--files", "1000", "--removed", "2000", "--seconds", "0.5", "--in", place)
    figures = {row["what"]: row["figure"] for row in made["room"]}
    assert 100 < figures["bytes for a live file"] <= 700
    assert 8 < figures["bytes for a buried file"] <= 40
    assert figures["own memory under load, MB"] > 5
    assert made["operations"] > 0


@needs_fuse
def test_room_reports_every_upkeep_job_at_both_sizes(place, tmp_path):
    size = ("-b", "1", "--files", "1000", "--upkeep", "30M", "--tenth")
    ended = bench("room", *size, "--in", place, "--json", tmp_path / "out.json")
    made = json.loads((tmp_path / "out.json").read_text())
    assert complaints(made) == []
    small, large = made["results"]
    assert [(one["files"], one["checked"]) for one in (small, large)] == [(100, True), (1000, True)]
    assert [job["job"] for job in large["jobs"]] == ["snapshot", "scrub", "rebuild", "gc", "fsck"]
    failed = {job["job"] for job in small["jobs"] + large["jobs"] if job["exit_code"]}
    assert failed <= {"scrub"}, ended.stderr  # So short a scrub can end while a server is down.
    assert ended.returncode == len(failed)
    for tenth, job in zip(small["jobs"], large["jobs"], strict=True):
        assert min(job["command_s"], job["servers_s"], job["memory_mib"], job["transactions"]) > 0
        assert job["growth"]["fixed_loop_s"] == pytest.approx(job["fixed_loop_s"] / tenth["fixed_loop_s"], rel=1e-3)
        assert job["growth"]["processor_s"] == pytest.approx(job["processor_s"] / tenth["processor_s"], rel=1e-3)
    for scan in small["jobs"][3:]:
        least, median, most = scan["runs_processor_s"]
        assert least <= scan["processor_s"] == median <= most
    assert large["jobs"][1]["restarts"] > 0
    assert large["jobs"][3]["copies_percent"] >= 100


@pytest.mark.parametrize("words", ["--upkeep 1M", "--tenth", "-b 1 --upkeep much", "-b 1 --files 1 --upkeep 1M"])
def test_room_refuses_wrong_upkeep_options(place, words):
    assert bench("room", *words.split(), "--in", place).returncode == 2
