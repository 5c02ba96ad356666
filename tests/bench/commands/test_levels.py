"""Benchmarks under faults at a tiny size, with real replicas."""

import json
import sys

import pytest

from qunfs.bench.commands.report import report
from qunfs.bench.harness.replicas import observed, running_pids
from qunfs.bench.harness.result_format import FAULTS
from qunfs.bench.harness.runs import Timing
from qunfs.bench.levels import fault_run_scheduler, interleaved_comparison, trials
from qunfs.bench.levels.faults import FaultHadNoEffect, FaultInjector
from qunfs.cli import main as program
from qunfs.protocol.model.errors import LocalError
from tests.bench.commands.commands import bench, result
from tests.bench.commands.commands import place as place
from tests.support.bench_results import record
from tests.support.clusters import temporary_replicas
from tests.support.programs import needs, needs_fuse

pytestmark = pytest.mark.long


def by_fault(*words):
    return {one["fault"]: one for one in result(*words, "--attempts", 1)["results"] if one["b"] is not None}


def test_counters_are_right_with_t_servers_dead_and_b_lying(place):
    found = by_fault(
        "counter", "-b", 1, "-t", 2, "--clients", 1, "--seconds", 1.5, "--under", "dead,lying", "--in", place
    )
    assert {fault: (one["n"], one["struck"]) for fault, one in found.items()} == {
        "lying": (9, [1]),
        "dead": (9, [1, 2]),
    }
    assert found["lying"]["lies"] > 0
    for one in found.values():
        assert one["struck_after_s"] > 0
        assert one["stall_ms"] >= one["latency_us"]["p99"] / 1001 > 0


@needs_fuse
def test_block_servers_lie_to_postmark_too(place):
    words = ("--files", 20, "--transactions", 200, "--contents", "replicated", "--under", "healthy,lying")
    found = by_fault("postmark", *words, "--in", place)
    assert found["lying"]["lies"] > 0
    assert found["lying"]["block_lies"] > 0
    assert found["lying"]["share_of_healthy"] > 0
    assert "lies" not in found["healthy"]
    assert all(one["latency_us"]["max"] >= one["latency_us"]["p99"] > 0 for one in found.values())


@needs_fuse
def test_work_goes_on_after_a_death(place):
    (one,) = by_fault("work", "--entries", 200, "--steps", "untar", "--under", "dead", "--in", place).values()
    assert one["latency_is_bound"]
    assert one["stall_ms"] * 1000 >= one["latency_us"]["p99"] > 0


def test_a_fault_that_met_no_work_gives_no_result(place):
    def idle(strike):
        with strike():
            return {"runs": [record("counter")]}

    with temporary_replicas(0, "async", place, t=1) as system, observed(system) as servers:
        with pytest.raises(LocalError, match=r"too short for a fault of the servers \[1\]"):
            FaultInjector(system, servers).trial("dead", idle)
        assert all(servers.pids())


def compare(monkeypatch, plan, *words):
    monkeypatch.setattr("qunfs.bench.commands.compare.QUICK", plan)
    monkeypatch.setattr(sys, "argv", ["qunfs", "bench", "compare", "--quick", *map(str, words)])
    with pytest.raises(SystemExit) as ended:
        program.main()
    assert not ended.value.code


@pytest.mark.full
@needs_fuse
@needs("postmark")
def test_two_levels_are_compared_with_and_without_faults(place, tmp_path, monkeypatch):
    plan = fault_run_scheduler.FaultRunPlan(Timing(0.5, 0.1, 1, 1), (10, 60), clients=(1,))
    out = tmp_path / "out"
    compare(monkeypatch, plan, "--faults", "0,1", "--contents", "local", "--out", out, "--in", place)
    turns = json.loads((out / "levels.json").read_text())["turns"]
    for measured in (turns, turns["faults"]["lying"], turns["faults"]["dead"]):
        assert [one["b"] for one in measured["series"] if one["measure"] == "PostMark" and one["share"] > 0] == [0, 1]
    assert {"levels.png", "levels.md", "report.html"} <= {path.name for path in out.iterdir()}


@needs_fuse
def test_running_clusters_are_not_struck_and_their_results_are_joined(place, tmp_path, monkeypatch):
    plan = fault_run_scheduler.FaultRunPlan(Timing(0.5, 0.1, 1, 1), (5, 10), clients=(1,))
    outs = [tmp_path / "0", tmp_path / "1"]
    for t, out in enumerate(outs):
        with temporary_replicas(0, "sync", place, t=t) as system:
            before = running_pids(system.cluster)
            compare(monkeypatch, plan, "--cluster", system.cluster.directory, "--out", out, "--in", place)
            assert running_pids(system.cluster) == before
    (outs[1] / "cut.json").write_text((outs[1] / "levels.json").read_text()[:1500])
    ended = bench("report", *outs)
    assert (ended.returncode, ended.stderr.count("cut.json")) == (0, 1)
    top = (outs[0] / "report.html").read_text().partition("<details")[0]
    assert top.count("<table class='levels'") == 1
    assert "Going from b=0 (" in top
    assert "No server died or lied" in ended.stdout


@needs_fuse
def test_faults_last_through_their_turns_beside_a_healthy_copy_of_the_lowest_level(place, monkeypatch):
    take_turns = interleaved_comparison._take_turns
    alive = []

    def watched(*arguments):
        rounds = take_turns(*arguments)
        alive.append([bool(pid) for pid in servers.pids()])
        return rounds

    monkeypatch.setattr(interleaved_comparison, "_take_turns", watched)
    with temporary_replicas(1, "async", place) as system, observed(system) as servers:
        turns = interleaved_comparison.compare_under(FAULTS, [FaultInjector(system, servers)], (1, 2), 10, 0, str)
    assert alive == [[True] * 6, [True] * 6, [True, False, *[True] * 4]]
    for fault in ("lying", "dead"):
        series = turns["faults"][fault]["series"]
        assert [(one["measure"], one["b"], one["fault"]) for one in series if one["share"] > 0] == [
            (measure, 1, state) for measure in ("PostMark", "latency", "throughput") for state in ("healthy", fault)
        ]
    assert turns["faults"]["lying"]["series"][1]["lies"] > 0


def test_without_postmark_the_comparison_says_so(place, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    plan = fault_run_scheduler.FaultRunPlan(Timing(1.0, 0.1, 1, 1), (20, 100), clients=(1,), seconds_per_level=0)
    compare(monkeypatch, plan, "--repeat", 2, "-b", 0, "-t", "0,1", "--out", tmp_path, "--in", place)
    assert "PostMark was not run: " in capsys.readouterr().out
    assert "PostMark was not run: " in (tmp_path / "report.html").read_text()
    found = json.loads((tmp_path / "levels.json").read_text())["results"]
    assert [(one["t"], one["fault"], one["repeat"]) for one in found] == [
        (0, "healthy", 2),
        (1, "healthy", 2),
        (1, "dead", 2),
    ]


def test_repeat_lengthens_the_short_turns(place, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    seconds = []
    monkeypatch.setattr(interleaved_comparison, "compare_under", lambda *given: seconds.append(given[4]))
    plan = fault_run_scheduler.FaultRunPlan(Timing(0.1, 0.1, 1, 1), (20, 100), clients=(1,), short_turns_s=7)
    compare(monkeypatch, plan, "--repeat", 3, "-b", 0, "-t", 0, "--out", tmp_path, "--in", place)
    assert seconds == [21]


def test_a_run_that_its_fault_missed_is_named_wherever_the_table_goes(place, tmp_path, monkeypatch, capsys):
    def counters(faults, fault, load, **_):
        if fault == "dead":
            raise FaultHadNoEffect("too short")
        return record("counter", 0, t=1, clients=load.clients, foreign_cpu=0)

    monkeypatch.setattr(trials, "counters", counters)
    monkeypatch.setattr(fault_run_scheduler, "why_no_postmark", lambda: "it is missing")
    out = tmp_path / "out"
    whole = tmp_path / "whole"
    whole.mkdir()
    plan = fault_run_scheduler.FaultRunPlan(Timing(0, 0, 1, 1), (0, 0))
    compare(monkeypatch, plan, "-b", 0, "-t", 1, "--out", out, "--json", whole / "all.json", "--in", place)
    views = [capsys.readouterr().out, bench("report", whole).stdout]
    views += [path.read_text() for path in (out / "levels.md", out / "report.html", whole / "report.html")]
    for view in views:
        assert "round 1, counters, 16 at once, b=0, t=1, dead" in " ".join(view.split())


def test_without_matplotlib_there_are_tables_and_a_way_to_the_plots(place, tmp_path, monkeypatch, capsys):
    def check():
        shown = capsys.readouterr()
        text = (tmp_path / "report.html").read_text()
        assert "b=0, t=1" in shown.out
        assert ("<table class='levels'" in text, "<img" in text) == (True, False)
        for view in (shown.err, text):
            assert sys.prefix in view
            assert "then run qunfs bench report" in view

    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.setattr(fault_run_scheduler, "why_no_postmark", lambda: "it is missing")
    plan = fault_run_scheduler.FaultRunPlan(Timing(0.3, 0.1, 1, 1), (0, 0), clients=(1,))
    compare(monkeypatch, plan, "-b", 0, "-t", "0,1", "--under", "healthy", "--out", tmp_path, "--in", place)
    check()
    (tmp_path / "report.html").unlink()
    report(tmp_path)
    check()


@needs_fuse
def test_short_of_time_the_table_has_one_round_and_the_paper_only_counters(place, tmp_path, monkeypatch):
    plan = fault_run_scheduler.FaultRunPlan(Timing(0.3, 0.1, 3, 1), (20, 100), clients=(1,), seconds_per_level=0)
    compare(monkeypatch, plan, "-b", 0, "--transactions", 20, "--out", tmp_path, "--in", place)
    postmark, _ = json.loads((tmp_path / "levels.json").read_text())["results"]
    assert (postmark["repeat"], postmark["transactions"]) == (1, 20)
    assert json.loads((tmp_path / "counter.json").read_text())["left_out"] == [0]


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("compare -b 2 -t 1", "give -t 2 or more"),
        ("counter -b 0 --under lying", "b=0 tolerates no such fault"),
        ("postmark --under slow", "'slow' is not a fault"),
        ("postmark --direct --under dead", "leave out --under"),
        ("work --cluster c --under dead", "leave out --under"),
        ("compare --cluster c --under dead", "leave out --under"),
    ],
)
def test_faults_that_cannot_be_are_refused(words, why):
    ended = bench(*words.split())
    assert ended.returncode == 2
    assert why in ended.stderr
