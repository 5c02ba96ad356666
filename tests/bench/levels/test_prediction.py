"""How clocked runs become predicted shares, and when they must not."""

import csv
import errno
import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from qunfs.bench.clocks import on_cores
from qunfs.bench.harness.result_format import document
from qunfs.bench.levels import prediction
from qunfs.bench.report import csv_export, level_cells, level_legend, level_plot, levels
from qunfs.protocol.model.errors import LocalError
from tests.support.comparisons import comparison, measured, table_of

pytestmark = pytest.mark.quick


def clocked(b, *rates, fault="healthy", foreign=0.0):
    runs = [{"ops_per_s": rate} for rate in rates]
    return measured("postmark", b, fault, rates[0], runs=runs, foreign_cpu=foreign)


def predicted(*runs):
    records = [one for one in comparison() if one["workload"] == "postmark"]
    prediction.add_from_runs(records, [clocked(0, 100, 200, 100), *runs])
    return records


def test_the_prediction_stands_beside_the_measured_share_everywhere():
    records = predicted(clocked(1, 80, 160, 80), clocked(2, 50, 120, 50))
    table = table_of(records)
    rows = csv.DictReader(csv_export.of_levels([document("levels", records)]).splitlines())
    assert [table.share(level, "healthy", levels.POSTMARK) for level in table.levels] == [1, 0.5, 0.375]
    assert [table.predicted(level, "healthy") for level in table.levels] == [(1, 0), (0.8, 0.12), (0.5, 0.1)]
    assert [row["predicted_share"] for row in rows] == ["1", "0.8", "", "", "0.5", "", ""]
    assert [line.y for line in level_plot.measured(table)[0].lines if line.projected] == [[400, 320, 200]]
    assert len({len(row) for row in level_cells.rows(table)}) == 1


@pytest.mark.parametrize("run", [clocked(1, 80, 160, 80, foreign=0.5), clocked(1, 80, 160, 20)], ids=["busy", "varies"])
def test_an_untrustworthy_cell_is_empty_and_has_a_reason(run):
    table = table_of(predicted(run))
    (reason,) = filter(None, (one.get("not_predicted") for one in table.records.values()))
    assert table.predicted(table.levels[1], "healthy") is None
    assert any(reason in line for line in level_legend.legend(table))


def test_a_withheld_first_row_does_not_hide_the_others():
    records = predicted(clocked(1, 80, 160, 80))
    records[0] |= {"predicted_share": None, "not_predicted": "its own time slices were disturbed"}
    table = table_of(records)
    assert [table.predicted(level, "healthy") for level in table.levels[:2]] == [None, (0.8, 0.12)]


def test_a_prediction_relative_to_another_level_is_not_shown():
    later = [one for one in comparison() if one["workload"] == "postmark" and one["b"]]
    prediction.add_from_runs(later, [clocked(1, 80), clocked(2, 60)])
    table = table_of([*predicted()[:1], *later])
    assert [table.predicted(level, "healthy") for level in table.levels] == [(1, 0), None, None]


@pytest.mark.parametrize(
    ("plain_runs", "seconds", "is_doubted"),
    [
        ([(0.1, 0.1)], 2, False),
        ([(1.5, 1.5)], 2, False),
        ([(0.05, 0.1)], 2, False),
        ([(1, 2)], 2.5, True),
        ([(1, 0.01)], 2, True),
        ([(5, 5)], 2, True),
    ],
    ids=["files", "computes", "briefly parallel", "several cores", "sleeps", "fixed time"],
)
def test_a_command_that_the_clocks_do_not_fit_is_recognized(plain_runs, seconds, is_doubted):
    job = SimpleNamespace(plain_runs=plain_runs)
    assert bool(prediction.doubt_about(job, {"seconds": seconds, "paused_s": 3})) == is_doubted


def test_no_run_is_made_on_one_core_or_for_a_command_that_fails_in_a_plain_directory():
    records = [{}, {}]
    runs = []
    with on_cores({min(os.sched_getaffinity(0))}):
        prediction.predict(records[:1], runs.append)
    prediction.predict(records[1:], runs.append, SimpleNamespace(plain_runs=[]))
    assert [(one["predicted_share"], bool(one["not_predicted"])) for one in records] == [(None, True)] * 2
    assert not runs


@pytest.mark.parametrize("error", [LocalError("no server"), OSError(errno.ENOSPC, "full")])
def test_the_measured_records_survive_a_failed_prediction(error):
    record = {"ops_per_s": 1}
    cores = os.sched_getaffinity(0)
    prediction.predict([record], Mock(side_effect=error))
    assert (record["ops_per_s"], record["predicted_share"], bool(record["not_predicted"])) == (1, None, True)
    assert os.sched_getaffinity(0) == cores


@pytest.mark.parametrize(
    ("record", "job"),
    [
        ({"runs": [{"disturbed": True}, {"disturbed": True}, {"disturbed": False}]}, None),
        ({"mounts": 2}, None),
        ({}, SimpleNamespace(plain_runs=[(1, 1)], metric=object())),
    ],
    ids=["disturbed", "several mounts", "own figure"],
)
def test_no_time_goes_into_a_prediction_that_would_be_discarded(record, job):
    prediction.predict([record], run := Mock(), job)
    assert (run.called, bool(record["not_predicted"])) == (False, True)


def test_a_few_disturbed_runs_do_not_prevent_the_prediction():
    assert not prediction.are_disturbed([{"runs": [{"disturbed": True}, {"disturbed": False}]}])
