"""Which jobs and cells the prediction repeats, and what is left if it cannot."""

import errno
import os
from unittest.mock import Mock

import pytest

from qunfs.bench.cells.target import Access
from qunfs.bench.jobs.direct_postmark import DirectPostMark
from qunfs.bench.jobs.postmark import PostMark
from qunfs.bench.jobs.postmark_slices import PostMarkSlices
from qunfs.bench.measure.predicting import predict
from qunfs.bench.measure.scheduler import Plan, Scheduler
from qunfs.bench.measure.summary import summarize
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_rows import PLAIN, level, origin, rows

pytestmark = [pytest.mark.quick, pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two cores")]

LEVELS = [level(0), level(1)]


def predicted(jobs, cells):
    scheduler = Scheduler(origin(), Plan(), Access(), Mock(), rows=rows(level(0), 100) + rows(level(1), 50))
    predict(scheduler, [(jobs, cells)])
    return summarize(scheduler.rows)


def test_each_repeat_has_its_own_cells_and_clocks(monkeypatch):
    seen = []
    monkeypatch.setattr(Scheduler, "measure", lambda own, groups: seen.append((own.access.clocks_of(level(0)), groups)))
    predicted([PostMark(), PostMarkSlices(), DirectPostMark()], [*LEVELS, PLAIN])
    expected = [[([PostMarkSlices()], [level(b, prediction=number) for b in (0, 1)])] for number in range(1, 6)]
    assert [groups for _, groups in seen] == expected
    assert len({clocks.path for clocks, _ in seen}) == 5


@pytest.mark.parametrize("error", [LocalError("no server"), OSError(errno.ENOSPC, "full")])
def test_the_measured_rows_survive_a_failed_prediction(monkeypatch, error):
    monkeypatch.setattr(Scheduler, "measure", Mock(side_effect=error))
    line = predicted([PostMark()], LEVELS)[1]
    assert (line.value.value, line.predicted, str(error) in line.not_predicted) == (50, None, True)


@pytest.mark.parametrize(
    ("job", "cells"),
    [(DirectPostMark(), LEVELS), (PostMark(), LEVELS[:1]), (PostMark(), [level(b, cluster="/c") for b in (0, 1)])],
    ids=["no mount", "one level", "a user's clusters"],
)
def test_what_the_clocks_cannot_time_gets_a_reason_at_once(monkeypatch, job, cells):
    monkeypatch.setattr(Scheduler, "measure", measure := Mock())
    assert all(line.not_predicted for line in predicted([job], cells))
    assert not measure.called
