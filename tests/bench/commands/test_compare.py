"""``bench compare --run``, with real replicas."""

import csv
import json
import os
import re
import signal
import subprocess
import time

import pytest

from qunfs.admin.health.replicas import identity_of
from qunfs.host import mounts, processes
from tests.bench.commands.commands import bench, result
from tests.bench.commands.commands import place as place
from tests.support.clusters import running
from tests.support.programs import QUNFS, TIMEOUT_S, eventually, needs, needs_fuse

pytestmark = [pytest.mark.full, needs_fuse]


def rows_in(out):
    return list(csv.DictReader((out / "levels.csv").read_text().splitlines()))


@pytest.mark.long(cases=["with faults"])
@pytest.mark.parametrize(
    ("faults", "states"),
    [("0", ["healthy"]), ("0,1", ["healthy", "healthy", "dead", "lying"])],
    ids=["one server", "with faults"],
)
def test_a_command_runs_in_each_state_and_earlier_results_stay(place, tmp_path, monkeypatch, faults, states):
    monkeypatch.setenv("WORD", "mine")
    (out := tmp_path / "bench-results").mkdir()
    for name in ("levels.csv", "notes.txt", "postmark.json"):
        (out / name).write_text("old")
    prepare = "mkdir -p a/b && echo $WORD >a/b/f"
    run = "cat a/b/f; findmnt -no OPTIONS -T . | grep -o noexec"
    words = ("-b", faults, "--repeat", 2, "--prepare", prepare, "--run", run, "-o", "noexec", "--delay", 1)
    made = result("compare", *words, "--in", place.name, cwd=tmp_path)
    assert {(one["delay_ms"], one["mount_options"], one["repeat"]) for one in made["results"]} == {(1, "noexec", 2)}
    outputs = {out / "command-output" / run["output"] for one in made["results"] for run in one["runs"]}
    assert [path.read_text() for path in outputs] == ["mine\nnoexec\n"] * 2 * len(states)
    assert [row["fault"] for row in rows_in(out)] == states
    assert [(out / name).read_text() for name in ("earlier-1/levels.csv", "notes.txt", "postmark.json")] == ["old"] * 3


def test_an_interruption_ends_the_command_and_its_children(place, tmp_path):
    command = "setsid sleep 1000 >f & echo $! >$OLDPWD/pid; wait"
    note = tmp_path / "pid"
    with subprocess.Popen([*QUNFS, "bench", "compare", "-b0", "--run", command, "--in", place], cwd=tmp_path) as child:
        pid = int(eventually(lambda: note.exists() and note.read_text()))
        child.send_signal(signal.SIGINT)
        assert child.wait(TIMEOUT_S) == 130
    assert not processes.wait_gone([pid], TIMEOUT_S)


def test_an_interruption_shows_and_saves_the_levels_that_have_finished(place, tmp_path):
    # The runs are those of the plain directory, of b=0 and of b=1.  The last one never ends.
    command = "touch f; cd $OLDPWD; echo >>runs; [ $(wc -l <runs) -lt 3 ] || sleep 1000"
    words = [*QUNFS, "bench", "compare", "-b0,1", "--under", "healthy", "--run", command, "--in", place]
    runs = tmp_path / "runs"
    with subprocess.Popen(words, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as child:
        try:
            eventually(lambda: runs.exists() and runs.read_text() == "\n" * 3)
        finally:
            child.send_signal(signal.SIGINT)
        table, _ = child.communicate(timeout=TIMEOUT_S)
    assert (child.returncode, set(re.findall(r"(?m)^b=\d", table))) == (130, {"b=0"})
    saved = json.loads((tmp_path / "bench-results/levels.json").read_text())
    assert [one["b"] for one in saved["results"]] == [0]


def test_unlike_clusters_share_a_table_that_counts_their_dead_servers(place, tmp_path):
    with running(tmp_path / "a", b=0, contents="replicated"), running(tmp_path / "b", b=0, t=1) as second:
        processes.stop(second, [2])
        result(
            "compare", "--cluster", "a", "--cluster", "b", "--quick", "--run", "touch f", "--in", place, cwd=tmp_path
        )
    rows = rows_in(out := tmp_path / "bench-results")
    assert [(row["servers_down"], float(row["share_of_first"]) > 0) for row in rows] == [("0", True), ("1", True)]
    assert [one["struck"] for one in json.loads((out / "levels.json").read_text())["results"]] == [[], [2]]


def test_a_liar_that_is_proven_during_the_runs_is_in_the_results(place, tmp_path):
    with running(tmp_path / "c", b=0, t=1) as cluster:
        now = int(time.time())
        proof = {"server": 1, "incarnation": 0, "count": 1, "first": now, "last": now, "evidence": "wrong-answer"}
        proof |= {"identity": identity_of(cluster, 1), "text": "1 answer differed", "told_by": "/mnt"}
        (tmp_path / "proof").write_text(json.dumps(proof))
        command = "touch f; cp $OLDPWD/proof $OLDPWD/c/run/proof-1.json"
        result("compare", "--cluster", "c", "--repeat", 1, "--run", command, "--in", place, cwd=tmp_path)
    (row,) = rows_in(out := tmp_path / "bench-results")
    assert (row["fault"], row["servers_lying"]) == ("lying", "1")
    assert [one["code"] for one in json.loads((out / "levels.json").read_text())["problems"]] == ["SERVER_LIES"]


def test_the_table_explains_a_command_and_keeps_its_report(place, tmp_path):
    words = ("--repeat", 1, "--durability", "async", "--run", "mkdir a b c && echo done >report")
    made = result("compare", "-b", 0, *words, "--in", place, cwd=tmp_path)
    (row,) = rows_in(tmp_path / "bench-results")
    assert (made["durability"], row["durability"], made["fsyncs_per_op"]) == ("async", "async", 0)
    assert made["plain_seconds"] > 0
    assert float(row["share_of_first"]) == 1
    assert float(row["round_trips_per_op"]) == made["round_trips_per_op"] >= 4
    assert row["file_system"] == made["file_system"] == mounts.mount_of(place)[1]
    assert (tmp_path / "bench-results/command-output/b0-healthy-1.files/report").read_text() == "done\n"


@pytest.mark.parametrize("words", [("compare", "--run=a", "--run", "b"), ("postmark", "--config=a", "--config=b")])
def test_a_second_job_is_refused(tmp_path, words):
    assert bench(*words, cwd=tmp_path).returncode == 2


def test_mounts_share_a_directory_that_is_prepared_once_and_their_rates_add_up(place, tmp_path):
    run = "touch r$QUNFS_RANK; until [ -e r0 -a -e r1 ]; do sleep 0.05; done; cat f; echo ops/s: 1$QUNFS_RANK"
    words = ("--mounts", 2, "--prepare", "echo $QUNFS_MOUNTS >>f", "--run", f"{run}; stat -c %d .")
    made = result("compare", "-b", 0, "--repeat", 1, *words, "--metric", r"ops/s: (\d+)", "--in", place, cwd=tmp_path)
    assert made["metric"] == {"name": "ops/s", "value": 21, "less_is_better": False, "unit": "ops/s N"}
    first, second = (path.read_text().split() for path in tmp_path.glob("*/command-output/b0-*[0-9].txt"))
    assert first[:2] == second[:2] == ["2", "ops/s:"]
    assert first[-1] != second[-1]


def test_several_mounts_of_a_users_cluster_leave_no_logs(place, tmp_path):
    with running(tmp_path / "c", b=0, contents="replicated") as cluster:
        words = ("--cluster", "c", "--mounts", 2, "--repeat", 1, "--run", "touch $QUNFS_RANK")
        assert result("compare", *words, "--in", place, cwd=tmp_path)["mounts"] == 2
        assert list(processes.log_directory(cluster).glob("mount-*")) == []


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("flags", [(), ("--warm",)], ids=["cold", "warm"])
def test_input_that_the_preparation_mounts_needs_warm_and_survives(place, tmp_path, flags):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a").touch()
    words = ("--prepare", f"mkdir input && mount --bind {tmp_path}/data input", "--run", "cp input/a .", *flags)
    ended = bench("compare", "-b", 0, "--repeat", 1, "--no-prediction", *words, "--in", place, cwd=tmp_path)
    assert (ended.returncode, "add --warm" in ended.stderr) == ((0, False) if flags else (1, True))
    assert (tmp_path / "data/a").exists()


def test_every_setting_is_measured(place, tmp_path):
    words = ("--delay", 1, "--delay", 2, "-o", "noexec", "-o", "nocto", "--also", "writeback", "--run", "touch f")
    made = result("compare", "--levels", "0:0", "--repeat", 1, *words, "--in", place, cwd=tmp_path)
    wanted = [(delay, options) for delay in (1, 2) for options in (None, "writeback")]
    assert [(one["delay_ms"], one.get("also")) for one in made["results"]] == wanted
    assert {one["mount_options"] for one in made["results"]} == {"noexec,nocto"}
    assert len(rows_in(tmp_path / "bench-results")) == 4


@pytest.mark.long
def test_a_liar_and_a_crash_have_a_row(place, tmp_path):
    words = ("--levels", "1:2", "--under", "lying+dead", "--run", "for i in $(seq 20); do echo x >$i; done")
    made = result("compare", "--repeat", 1, *words, "--in", place, cwd=tmp_path)
    (row,) = rows_in(tmp_path / "bench-results")
    assert (made["struck"], row["servers_lying"], row["servers_down"]) == ([1, 2], "1", "1")


@pytest.mark.long
@needs("postmark")
def test_the_usual_comparison_has_slices_under_each_fault_and_the_papers_benchmarks(place, tmp_path):
    made = result("compare", "-b", 1, "--quick", "--in", place, cwd=tmp_path)
    assert {one["workload"] for one in made["results"]} >= {"postmark", "counter", "pbft", "nfs", "contention"}
    assert made["turns"]["faults"].keys() == {"dead", "lying"}
