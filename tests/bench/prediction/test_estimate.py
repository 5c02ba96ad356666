"""How repeats with simulated clocks become a prediction, and when they must not."""

import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs.bench.measure.summary import summarize
from qunfs.bench.prediction.clocks import on_cores
from qunfs.bench.prediction.estimate import METHOD_ERROR, why_not
from qunfs.bench.report import csv_format, json_format, tables
from qunfs.bench.rows import Figures
from tests.support.bench_rows import JOB, PLAIN, level, origin, rows, timed

pytestmark = pytest.mark.quick

MEASURED = rows(level(0), 100) + rows(level(1), 50)


def clocked(*shares, foreign=0.0, first=0, **more):
    """Return a repeat for each share, on a machine that gets faster each time."""
    made = []
    for number, share in enumerate(shares, 1):
        made += rows(level(first, prediction=number), 100 * number, **more)
        figures = Figures(ops_per_s=100 * number * share, foreign_cpu=foreign)
        made += rows(level(first + 1, prediction=number), figures, **more)
    return made


@pytest.mark.parametrize("is_slice", [False, True])
def test_the_error_follows_from_the_spread_of_the_repeats(is_slice):
    first, second = summarize(MEASURED + clocked(0.76, 0.76, 0.8, 0.84, 0.84, is_slice=is_slice))
    assert first.predicted == (1, 0, 300)
    assert second.predicted == pytest.approx((0.8, 0.04 * 4.604 * 1.2**0.5, 300))
    assert (second.predicted_added_ms, second.value.value) == (0.83333, 50)


def test_repeats_that_agree_still_have_the_error_of_the_method():
    assert summarize(MEASURED + clocked(*[0.8] * 5))[1].predicted.error == pytest.approx(0.8 * METHOD_ERROR)


@pytest.mark.parametrize(
    "repeats",
    [clocked(0.55, 0.84, 0.7, 0.7, 0.7), clocked(*[0.8] * 5, foreign=0.5), clocked(*[0.8] * 4)],
    ids=["disagree", "disturbed", "too few"],
)
def test_a_doubtful_prediction_gives_way_to_its_reason(repeats):
    lines = summarize(MEASURED + repeats)
    record = json_format.document("postmark", lines)["results"][1]
    assert (record["predicted_share"], record["predicted_ops_per_s"]) == (None, None)
    assert any(record["not_predicted"] in note for note in tables.report(lines).tables[0].notes)


@pytest.mark.parametrize("is_slice", [False, True])
def test_a_saved_prediction_is_shown_again(is_slice):
    document = json_format.document("postmark", summarize(MEASURED + clocked(*[0.804] * 5, is_slice=is_slice)))
    (results := json_format.Results()).add(Path("saved"), json.loads(json_format.as_text(document)))
    lines = summarize(results.rows)
    table = tables.report(lines).tables[0]
    assert [row[table.head.index("predicted")] for row in table.rows] == ["100%", "80% +-13"]
    assert "predicted_share" in csv_format.of_lines(lines)


def test_a_prediction_relative_to_another_level_is_not_shown():
    later = rows(level(1), 50) + rows(level(2), 25) + clocked(*[0.8] * 5, first=1)
    lines = summarize(rows(level(0), 100, origin=origin("earlier")) + later)
    assert [line.predicted for line in lines] == [None] * 3


@pytest.mark.parametrize(
    ("plain_s", "cpu_s", "seconds", "is_withheld"),
    [
        (0.1, 0.1, 2, False),
        (1.5, 1.5, 2, False),
        (0.05, 0.1, 2, False),
        (1, 2, 2.5, True),
        (1, 0.01, 2, True),
        (5, 5, 2, True),
    ],
    ids=["files", "computes", "briefly parallel", "several cores", "sleeps", "fixed time"],
)
def test_a_command_that_the_clocks_do_not_fit_is_recognized(plain_s, cpu_s, seconds, is_withheld):
    made = rows(PLAIN, Figures(seconds=plain_s, client_cpu_us_per_op=cpu_s * 1e6, system_calls=1000), case=JOB)
    for b in (0, 1):
        made += timed(level(b), 10)
        for number in range(1, 6):
            made += rows(level(b, prediction=number), Figures(seconds=seconds, paused_s=3), case=JOB)
    line = summarize(made)[1]
    assert (line.predicted is None, bool(line.not_predicted)) == (is_withheld, is_withheld)


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two cores")
def test_no_time_goes_into_a_prediction_that_would_be_discarded():
    disturbed = [replace(row, figures=Figures(disturbed=True)) for row in MEASURED]
    plain = timed(PLAIN, 1)
    assert not why_not(MEASURED + disturbed)
    assert not why_not(timed(level(0), 1) + plain)
    assert why_not(MEASURED[:1] + disturbed)
    assert why_not(rows(level(0, mounts=2), 100))
    assert why_not(timed(level(0), 1))
    assert why_not(timed(level(0), 1, metric=(5, False)) + plain)
    with on_cores({min(os.sched_getaffinity(0))}):
        assert why_not(MEASURED)
