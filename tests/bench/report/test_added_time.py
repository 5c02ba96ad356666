"""The milliseconds that a fault level adds to a PostMark transaction."""

import csv

import pytest

from qunfs.bench.commands.output import ResultWriter
from qunfs.bench.commands.postmark import COLUMNS, leading_columns
from qunfs.bench.commands.progress import BenchmarkProgress
from qunfs.bench.harness.result_format import document
from qunfs.bench.harness.targets import set_level_shares
from qunfs.bench.report import added_time, csv_export
from qunfs.bench.report.markdown import markdown
from tests.support.comparisons import both_views, measured, table_of

pytestmark = pytest.mark.quick

NAMES = ("added_ms", "predicted_added_ms", "paper_added_ms")


def run(b, per_s, share=None, fault="healthy", **more):
    """Return a record whose predicted speed is ``share`` of 1,000 transactions a second."""
    predicted = {"predicted_share": share, "predicted_error": share and (share < 1) * 0.1}
    return measured("postmark", b, fault, per_s, predicted_ops_per_s=1000 * (share or 0.1), **predicted, **more)


def three_levels():
    return [run(0, 500, 1), run(1, 250, 0.8), run(5, 100)]


def finished(records):
    set_level_shares(records)
    added_time.add_to(records)
    return records


def times(records):
    return [[one.get(name) for name in NAMES] for one in records]


def test_the_paper_added_one_millisecond_at_b_1_and_over_five_at_b_5():
    assert [round(added_time.paper_added_ms(b, 0), 1) for b in (0, 1, 5)] == [0, 1.0, 5.4]


def test_the_prediction_has_its_own_baseline_and_no_time_where_its_share_is_withheld():
    assert times(finished(three_levels())) == [[0, 0, 0], [2, 0.25, 1.02], [8, None, 5.406]]


def test_a_faster_first_level_lowers_the_share_but_not_the_time():
    slow = finished([run(0, 250), run(1, 200)])[1]
    fast = finished([run(0, 1000), run(1, 500)])[1]
    assert [(one["share_of_first_level"], one["added_ms"]) for one in (slow, fast)] == [(0.8, 1), (0.5, 1)]


def test_the_papers_time_has_the_same_first_level_and_only_what_it_measured():
    records = [run(1, 500), run(1, 400, fault="dead"), run(2, 1000), run(2, 250, t=3), run(6, 100)]
    expected = [[0, None, 0], [0.5, None, None], [-1, None, 1.032], [2, None, None], [8, None, None]]
    assert times(finished(records)) == expected


def test_one_level_has_no_added_time():
    records = finished([run(1, 500), run(1, 400, fault="dead")])
    assert times(records) == [[None] * 3] * 2
    assert added_time.rows(table_of(records)) == []


def test_the_shares_and_times_stay_together_in_80_columns(capsys):
    records = finished(three_levels())
    columns = [*leading_columns(records), *COLUMNS[4:]]
    ResultWriter(None).finish(document("postmark", records), columns, BenchmarkProgress())
    lines = capsys.readouterr().out.split("\n\n")[0].splitlines()
    assert max(map(len, lines)) <= 80
    assert "250 0.50? 2.0 0.80 +-0.10 0.25 1.0" in " ".join(" ".join(lines).split())


def test_both_csv_files_have_the_times():
    documents = [document("postmark", finished(three_levels()))]
    for text in (csv_export.of_runs(documents), csv_export.of_levels(documents)):
        assert times(csv.DictReader(text.splitlines()))[1:] == [["2", "0.25", "1.02"], ["8", "", "5.406"]]


def test_the_report_derives_the_times_from_results_that_lack_them(capsys):
    made = document("postmark", three_levels())
    row = ["b=1", "50%?", "2.0", "80% +-10", "0.25", "1.0"]
    terminal, page = both_views(capsys, made)
    assert " ".join(row) in terminal
    assert "</td><td>".join(row) in page
    assert " | ".join(row) in markdown([made])


def test_time_slices_give_the_time_that_fits_their_share():
    series = [
        {"measure": "PostMark", "b": b, "t": b, "n": 5 * b + 1, "cluster": None, "values": values}
        for b, values in enumerate([[100, 200, 400], [50, 160, 200]])
    ]
    table = table_of([run(0, 500), run(1, 400)], turns={"disturbed": False, "series": series})
    assert added_time.of_row(table, table.levels[1], "healthy")["added_ms"] == 5
