"""The table of fault levels, its sentences and its page, from made-up results."""

import copy
import json
import re
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs.bench.commands import report
from qunfs.bench.harness.cpu_usage import CpuSample
from qunfs.bench.harness.result_format import as_text, document, read_all
from qunfs.bench.harness.runs import MeasurementInterval, ResourceSample, Timing
from qunfs.bench.harness.servers import ServerSample
from qunfs.bench.levels import fault_run_scheduler, faulty_mounts
from qunfs.bench.levels.faults import FaultHadNoEffect
from qunfs.bench.report import conclusions, html_page, level_cells, level_legend, levels, plots, selection
from qunfs.bench.report.html_page import page
from qunfs.bench.workloads.postmark import postmark_trace, transaction_latency
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_results import record
from tests.support.comparisons import both_views, comparison, measured, table_of

pytestmark = pytest.mark.full


RELEASED = Path(__file__).with_name("released_results")


def thrice(records):
    return [one | {"runs": one["runs"] * 3} for one in records]


def test_each_level_has_its_shares_of_the_first_under_each_fault():
    rows = level_cells.rows(table_of(comparison()))
    assert rows[0] == ["level", "servers", "survives", "state", "PostMark", "latency", "throughput", "p99", "stall"]
    assert [row[:4] for row in rows[1:3]] == [
        ["b=0", "1", "nothing", "healthy"],
        ["b=1", "6", "1 dead or lying", "healthy"],
    ]
    assert rows[-1][3:] == ["2 lying", "20%? (80/s)", "5.0x? (2.5 ms)", "20%? (1,600/s)", "38 ms", "140 ms"]


def test_the_sentences_say_what_a_level_costs_with_and_without_liars():
    tolerance, step, faults = conclusions.sentences(table_of(thrice(comparison())))
    assert "50% slower at b=1 and 62% slower at b=2, compared with b=0" in tolerance
    assert "11 servers instead of 6, and PostMark is 25% slower without a liar and 50% slower with liars" in step
    assert re.search("90% to 95% with dead servers and at 53% to 80% with liars.*140 ms.* 60 lies", faults)


def test_single_runs_give_no_conclusion():
    tolerance, step, faults = conclusions.sentences(table_of(comparison()))
    assert tolerance.startswith("There are too few runs to tell the speed of PostMark at b=1 and b=2")
    assert "11 servers instead of 6. There are too few runs to tell what that costs (" in step
    assert faults.startswith("There are too few runs to tell what dead servers and liars cost")


@pytest.mark.parametrize(
    ("bs", "change", "step"),
    [
        ((0, 1), "50% slower", "Going from b=0 to b=1 takes 6 servers instead of 1."),
        ((1, 2), "25% slower", "11 servers instead of 6, and PostMark is 50% slower with liars (2 lying against 1)."),
    ],
)
def test_the_second_sentence_does_not_repeat_the_first(bs, change, step):
    first, second, _ = conclusions.sentences(table_of(thrice(one for one in comparison() if one["b"] in bs)))
    assert change in first
    assert second.endswith(step)


@pytest.mark.parametrize("disturbed", [True, False])
def test_terminal_and_page_warn_alike_of_disturbed_runs(capsys, disturbed):
    made = document("levels", [measured("postmark", 0, "healthy", 9, disturbed=disturbed)])
    assert ["Measure again on an idle machine" in view for view in both_views(capsys, made)] == [disturbed] * 2


@pytest.mark.parametrize(
    ("clients", "measure", "figure"), [(16, levels.THROUGHPUT, 4000), (1, levels.LATENCY, 1)], ids=["many", "one"]
)
def test_runs_that_are_missing_leave_named_gaps_in_their_own_column(capsys, clients, measure, figure):
    def is_kept(one):
        return one["workload"] == "postmark" or one["clients"] != clients or one["fault"] != "dead"

    kept = list(filter(is_kept, comparison()))
    table = table_of(kept)
    assert [table.value(table.levels[1], fault, measure) for fault in ("healthy", "dead")] == [figure, None]
    for view in both_views(capsys, document("levels", kept)):
        assert f"left out or not made: {measure.name} at b=1, 1 dead; {measure.name} at b=2, 2 dead." in view


def test_a_column_that_has_lost_all_its_runs_takes_no_others():
    table = table_of([measured("counter", 1, "dead", 9)], loads=[1, 16], missed=["round 1, PostMark, b=1, dead"])
    assert level_cells.rows(table)[1][4:7] == ["-", "111 ms", "-"]
    assert "PostMark was not run" not in " ".join(level_legend.legend(table))


def test_a_whole_table_speaks_of_no_missing_runs():
    assert "left out" not in " ".join(level_legend.legend(table_of(comparison(), loads=[1, 16], missed=[]))).lower()


def test_what_time_did_not_allow_is_said_once_in_terminal_and_page(capsys):
    others = [document(name, [record(name)], quick=True, left_out=[2, 3]) for name in ("counter", "pbft")]
    shown, text = both_views(capsys, document("levels", comparison()[:1]), *others)
    for view in (shown, text.partition("<details")[0]):
        assert view.count("benchmarks measured only counters at b=2, b=3") == 1


def test_a_difference_within_the_spread_of_the_runs_is_called_so():
    def runs(b, *rates):
        return record("counter", b, rates[0], runs=[{"ops_per_s": rate, "latency_us": {}} for rate in rates])

    said = conclusions.sentences(table_of([runs(0, 110, 110, 110), runs(1, 100, 112, 99), runs(2, 50, 52, 49)]))[0]
    assert "about as fast at b=1 and 55% slower at b=2" in said


def test_direct_calls_never_pass_for_postmark():
    some = [record("counter", b) for b in (0, 1)] + [record("postmark", b, variant="direct") for b in (0, 1)]
    table = table_of(some, without_postmark="postmark is missing")
    assert [row[4] for row in level_cells.rows(table)] == ["PostMark", "-", "-"]
    assert "PostMark was not run: postmark is missing." in level_legend.legend(table)
    assert "PostMark" not in " ".join(conclusions.sentences(table))
    assert plots.postmark(some) is None


@pytest.mark.parametrize(
    "other",
    [
        {"durability": "async"},
        {"contents": "replicated"},
        {"delay_ms": 2},
        {"cluster": "/c"},
        {"mounts": 2},
        {"mount_options": "nocto"},
        {"file_system": "xfs"},
    ],
)
def test_no_share_is_taken_across_conditions(other):
    made = document("levels", [measured("postmark", 0, "healthy", 9), measured("postmark", 1, "healthy", 3, **other)])
    assert [len(table.levels) for table in selection.tables([made])] == [1, 1]


def test_no_share_is_taken_across_sizes():
    table = table_of([*comparison(), measured("postmark", 2, "healthy", 9, files=5000)])
    assert table.share(table.levels[2], "healthy", levels.POSTMARK) == 150 / 400
    assert any("files 5000" in line for line in level_legend.legend(table))


def test_clusters_are_joined_in_one_table_and_none_hides_another():
    documents = [
        document("levels", [measured("postmark", b, "healthy", per_s, cluster=path)])
        for b, per_s, path in ((1, 90, "/near/c"), (1, 45, "/far/c"), (0, 180, "/one"))
    ]
    (table,) = selection.tables(documents)
    assert [(row[0], row[4]) for row in level_cells.rows(table)[1:]] == [
        ("b=0 (/one)", "100% (180/s)"),
        ("b=1 (/far/c)", "25%? (45/s)"),
        ("b=1 (/near/c)", "50%? (90/s)"),
    ]


def test_the_papers_benchmarks_stay_out_of_the_table():
    others = document("counter", [record("counter", 0), record("counter", 1)], quick=True)
    whole = {**others, "workload": "compare", "levels": comparison()}
    for documents in ([others, document("levels", comparison(), quick=True)], [whole]):
        assert [len(table.records) for table in selection.tables(documents)] == [len(comparison())]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda text: text[:900],
        lambda text: "",
        lambda text: text.replace('"ops_per_s": 100.0', '"ops_per_s": "x"'),
        lambda text: text.replace('"finished"', '"finis"'),
        lambda text: text.replace("qunfs-bench", "qunfs-bunch"),
    ],
)
def test_a_damaged_file_is_named(tmp_path, spoil):
    text = as_text(document("room", [record("room")]))
    for name, content in {"whole": text, "cut": spoil(text), "foreign": json.dumps({"name": "theirs"})}.items():
        (tmp_path / f"{name}.json").write_text(content)
    with pytest.raises(LocalError, match=r"cut\.json"):
        read_all(tmp_path)
    damaged = []
    (whole,) = read_all(tmp_path, damaged.append)
    assert len(damaged) == 1
    assert "cut.json" in page([whole], [], damaged).partition("<details")[0]


@pytest.mark.quick
def test_results_of_the_last_release_make_a_table():
    (table,) = selection.tables(read_all(RELEASED))
    assert [row[0] for row in level_cells.rows(table)[1:]] == ["b=0", "b=1"]
    assert "without fsync" in table.conditions
    assert len(conclusions.sentences(table)) == 3


def test_levels_take_turns_and_change_their_order_until_the_time_is_over():
    class Level(SimpleNamespace):
        __hash__ = object.__hash__

        def among(self, faults):
            return [fault for fault in faults if fault == "healthy" or self.name]

    taken = []

    def trial(level, fault):
        taken.append(f"{level.name}{fault[0]}")
        one = record("counter", level.name, fault=fault)
        return {**one, "runs": one["runs"][:1]}

    given = ([Level(name=b) for b in range(3)], ["healthy", "dead"], {"": trial}, Timing(0, repeat=2, attempts=1), str)
    *_, records = fault_run_scheduler.rounds(*given)
    assert " ".join(taken) == "0h 1h 2h 1d 2d 2h 1h 0h 2d 1d"
    assert [(one["b"], one["repeat"]) for one in records] == [(0, 2), (1, 2), (2, 2), (1, 2), (2, 2)]
    assert len(list(fault_run_scheduler.rounds(*given, until=0))) == 1
    taken.clear()
    list(fault_run_scheduler.rounds(*given, until=0, by_level=True))
    assert " ".join(taken) == "0h 1h 1d 2h 2d"


def test_postmarks_transactions_are_timed_by_the_names_that_come_and_go(tmp_path):
    with transaction_latency.changes_of(tmp_path) as times:
        for action in postmark_trace.actions(20, 30):
            if action.kind is postmark_trace.ActionKind.DELETE:
                (tmp_path / action.name).unlink()
            else:
                (tmp_path / action.name).write_text("x")
    assert "pace" not in [thread.name for thread in threading.enumerate()]
    squares = [i * i for i in range(len(times))]
    assert transaction_latency.latencies_ns(squares, 20, 30) == [2 * i - 1 for i in range(20, 50)]
    assert transaction_latency.latencies_ns(squares[1:], 20, 30) == []


@pytest.mark.quick
def test_waits_are_read_off_the_buckets_as_upper_bounds():
    counts = {"query": (90, 100, 100, 100), "update": (50, 98, 100, 100)}
    within = faulty_mounts.buckets_of(
        "".join(
            f'qunfs_client_operation_seconds_bucket{{kind="{kind}",le="{le}",mount="/m"}} {count}.0\n'
            for kind, each in counts.items()
            for le, count in zip(("0.001", "0.01", "1.0", "+Inf"), each, strict=True)
        )
    )
    assert (faulty_mounts.bound_us(within, 0.99), faulty_mounts.bound_us(within, 1.0)) == (10_000, 1_000_000)


@pytest.mark.quick
def test_a_server_that_dies_does_not_pass_for_a_disturbance():
    before = ResourceSample(
        CpuSample(0, busy_s=100, stolen_s=0, ours_s=60), [ServerSample(30, 1, {}), ServerSample(30, 1, {})]
    )
    after = ResourceSample(
        CpuSample(1, busy_s=101, stolen_s=0, ours_s=31), [ServerSample(31, 1, {}), ServerSample(0, 0, {})]
    )
    assert MeasurementInterval(2, 1, before).figures(after, [1], 1, 0, 0, {})["foreign_cpu"] == 0


def test_a_turn_that_its_fault_misses_costs_no_other_turn():
    class Level:
        name = "b=1"

        def among(self, faults):
            return faults

    outcomes = {"healthy": [100, 200], "dead": [None, 50], "lying": [None, None]}

    def trial(_level, fault):
        if (per_s := left[fault].pop(0)) is None:
            raise FaultHadNoEffect("too short")
        return measured("postmark", 1, fault, per_s)

    given = ([Level()], list(outcomes), {"PostMark": trial}, Timing(0, repeat=2, attempts=1), str)
    said = []
    left = copy.deepcopy(outcomes)
    *_, records = fault_run_scheduler.rounds(*given, on_miss=said.append)
    assert [(one["fault"], one["ops_per_s"]) for one in records] == [("healthy", 150), ("dead", 50)]
    assert len(said) == 3
    left = copy.deepcopy(outcomes)
    with pytest.raises(LocalError, match="round 1, PostMark, b=1, dead: too short"):
        list(fault_run_scheduler.rounds(*given))


def test_a_fault_that_seems_to_speed_things_up_is_called_chance():
    some = [measured("postmark", 1, "healthy", 100), measured("postmark", 1, "lying", 110)]
    assert "110% with liars (more than 100% may be chance)" in conclusions.sentences(table_of(thrice(some)))[2]


@pytest.mark.parametrize(
    "odd", [{"t": "<script>"}, {"n": "<script>"}, {"runs": [{"ops_per_s": "x"}, {}]}, {"parts": 1}, {"clients": None}]
)
def test_a_file_with_an_odd_value_is_named_and_text_stays_text(tmp_path, monkeypatch, odd):
    monkeypatch.setattr(html_page, "plot", lambda *_: [])
    text = "<script>\ud800"
    whole = document("counter", [record("counter", 0, cluster=text, contents=text)], left_out=[text], command=text)
    (tmp_path / "whole.json").write_text(as_text(whole))
    (tmp_path / "odd.json").write_text(as_text(document("counter", [record("counter", 0) | odd])))
    monkeypatch.setattr(report, "print_levels", len)
    report.report(tmp_path)
    made = (tmp_path / "report.html").read_text()
    assert "odd.json" in made
    assert "&lt;script&gt;" in made
    assert "<script>" not in made


def test_the_legend_explains_no_prediction_that_is_missing():
    missing = {"predicted_share": None, "not_predicted": "it needs two cores"}
    (reason,) = level_legend.prediction_legend([missing])
    assert level_legend.prediction_legend([missing, {"predicted_share": 0.5}])[1:] == [reason]
