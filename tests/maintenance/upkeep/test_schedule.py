"""When jobs are due, and what status says of them."""

import math
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.admin.health.problems import verdict
from qunfs.admin.health.view import PublishedRecords
from qunfs.cluster.times import parse_times
from qunfs.maintenance.upkeep.schedule import UNKNOWN_RUNNER, JobRecord, jobs_on
from qunfs.protocol.model.errors import LocalError
from tests.support import health_views as views

DAY = 86400


def test_a_period_counts_from_the_end_so_that_the_next_run_finds_marks_as_old() -> None:
    assert JobRecord(0).after(1000.0, 1500.5, "").due(DAY) == 1501 + DAY


def test_a_failing_job_is_tried_ever_more_rarely_but_once_a_period() -> None:
    record = JobRecord(7)
    pauses = []
    for _ in range(2000):
        record = record.after(100.0, 200.0, "no")
        pauses.append(record.due(DAY) - 200)
    assert pauses[:3] == [400, 800, 1600]
    assert pauses[-1] == DAY
    assert record.since == 7
    assert record.after(300.0, 301.0, "") == JobRecord(301, 301, has_run=True, took_s=1)


@pytest.mark.full
def test_silence_is_a_fault_after_three_periods_unless_the_cluster_has_just_started(tmp_path: Path) -> None:
    def complaints(made, upkeep, up_s=DAY):
        return verdict(
            views.view_of(made, {0: {"uptime_s": up_s}}, records=PublishedRecords(True, upkeep=upkeep))
        ).problems

    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    now = views.NOW
    assert not list(complaints(made, {"gc": JobRecord(now - 2 * DAY), "scrub": JobRecord(now - 20 * DAY)}))
    silent = JobRecord(now - 4 * DAY)
    (line,) = complaints(made, {"gc": silent})
    assert line.startswith("no gc has ended since")
    assert line.endswith(f"qunfs upkeep {made.directory}")
    assert not list(complaints(made, {"gc": silent}, up_s=60))
    (line,) = complaints(made, {"gc": silent._replace(at=now, runner="process 1 on far")})
    assert "process 1 on far is still running it" in line


@pytest.mark.full
def test_only_periods_can_be_off(tmp_path: Path) -> None:
    cluster.create(tmp_path / "c", b=0, contents="replicated", times=parse_times("gc_every=off"))
    loaded = cluster.load(tmp_path / "c")
    assert loaded.times.gc_every_s == math.inf
    assert jobs_on(loaded) == ["scrub"]
    with pytest.raises(LocalError, match="gc_grace must be"):
        parse_times("gc_grace=off")


def test_a_check_that_replaces_a_future_record_does_not_put_off_the_job() -> None:
    record = JobRecord(DAY, at=DAY, runner=UNKNOWN_RUNNER)
    assert record.due(DAY) <= DAY
    assert record.is_full_due(DAY, DAY)


def test_a_run_during_which_the_clock_is_set_back_takes_no_time() -> None:
    assert JobRecord(0).after(9 * DAY, DAY, "").took_s == 0
