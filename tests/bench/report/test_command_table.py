"""The speed of a user's command, by its time or by its own figure."""

import csv

import pytest

from qunfs.bench.harness.result_format import document, record
from qunfs.bench.harness.rounds import over_rounds
from qunfs.bench.report import conclusions, csv_export, level_cells, level_plot
from tests.support import bench_results
from tests.support.comparisons import both_views, table_of

pytestmark = pytest.mark.quick


def timed(b, seconds, value=None, *, is_wait=False, name="writes/s", fault="healthy"):
    """Return the record of three runs, which differ by 2%."""
    (run, _) = (whole := bench_results.record("command", b, run="job", fault=fault)).pop("runs")
    rounds = []
    for factor in (1, 0.98, 1.02):
        own = {} if value is None else {"metric": {"name": name, "value": value * factor, "less_is_better": is_wait}}
        rounds.append([record(whole, [run | {"seconds": seconds * factor, "lies": 0} | own])])
    return over_rounds(rounds)[0]


def last_row(records, **more):
    return [*csv.DictReader(csv_export.of_levels([document("levels", records, **more)]).splitlines())][-1]


@pytest.mark.parametrize(
    ("plain", "seconds", "has_speed"),
    [(2, (2.1, 2.2), False), (None, (2.1, 2.11), False), (2, (2.1, 3.5), True), (None, (2, 2.5), True)],
)
def test_a_command_of_fixed_length_gets_no_speed(plain, seconds, has_speed):
    records = [timed(0, seconds[0]), timed(1, seconds[1]), timed(1, 9, fault="dead")]
    table = table_of(records, plain_seconds=plain)
    views = (str(level_cells.rows(table)), " ".join(conclusions.sentences(table)))
    assert ["%" in view for view in views] == [has_speed] * 2
    assert ("share_of_first" in last_row(records, plain_seconds=plain)) == bool(level_plot.measured(table)) == has_speed
    assert ("--metric" in " ".join(conclusions.warnings(table))) != has_speed


@pytest.mark.parametrize(("is_wait", "share"), [(False, 0.8), (True, 1.25)])
def test_the_commands_own_figure_replaces_its_time_everywhere(is_wait, share):
    records = [timed(0, 2, 500, is_wait=is_wait), timed(1, 2, 400, is_wait=is_wait)]
    table = table_of(records, plain_seconds=2)
    row = last_row(records, plain_seconds=2)
    assert level_cells.rows(table)[-1][4:8] == ["400", "392-408", f"{share:.0%}", "2.00"]
    assert [float(row[name]) for name in ("metric_value", "max_metric_value", "share_of_first")] == [400, 408, share]
    assert f"{abs(share - 1):.0%} {'faster' if is_wait else 'slower'}" in " ".join(conclusions.sentences(table))
    (panel,) = level_plot.measured(table)
    assert (panel.lines[0].y, panel.lines[0].high, "writes/s" in panel.y_label) == ([500, 400], [10, 8], True)


def test_a_figure_of_zero_is_shown_without_a_speed():
    table = table_of([timed(0, 2, 0, is_wait=True), timed(1, 2, 5, is_wait=True)])
    assert [(row[4], row[6]) for row in level_cells.rows(table)[1:]] == [("0.00", "-"), ("5.00", "-")]


def test_the_name_of_a_figure_stays_text(capsys):
    made = document("levels", [timed(b, 2, 5, name="<b>$x^$") for b in (0, 1)])
    terminal, page = both_views(capsys, made)
    assert ("<b>$x^$" in terminal, "<b>$" in page) == (True, False)


def test_one_run_with_a_figure_of_zero_is_not_passed_over():
    records = [timed(0, 2, 500), timed(1, 2, 400)]
    for one in records:
        one["runs"].append(one["runs"][0] | {"metric": one["metric"] | {"value": 0 if one["b"] else 500}})
    assert "share_of_first" not in last_row(records)
