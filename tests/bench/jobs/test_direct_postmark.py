"""The replay without a mount counts its client's own traffic."""

import pytest

from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.direct_postmark import DirectPostMark
from qunfs.bench.measure.scheduler import Plan
from qunfs.bench.rows import Cell
from tests.bench.fakes import measured


@pytest.mark.full
def test_each_round_replays_the_whole_trace(tmp_path):
    rows = measured([DirectPostMark(20, 30)], [Cell(b=0, t=0, durability="async")], tmp_path, Plan(rounds=2)).rows
    assert len(rows) == 2
    for figures in (row.figures for row in rows):
        assert (figures.operations, figures.extra["deleted"]) == (30, postmark_trace.counts(20, 30).deleted)
        assert figures.round_trips_per_op >= 2
        assert (figures.retries_per_op, figures.latency_us.p50 > 0) == (0, True)
