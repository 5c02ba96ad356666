"""PostMark's job checks its runs, and times only their transactions."""

from dataclasses import replace

import pytest

from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.postmark import PostMark, latencies_ns, together
from qunfs.bench.jobs.postmark_program import Counts, Result
from qunfs.bench.rows import Cell, Fault
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import FakeTarget, measured, run_once
from tests.support.programs import needs, needs_fuse

pytestmark = needs("postmark")


@pytest.mark.quick
def test_a_run_has_postmarks_counts_and_leaves_nothing(tmp_path):
    target = FakeTarget(tmp_path)
    figures = run_once(PostMark(20, 30), target)[""]
    assert (figures.operations, figures.extra["created"]) == (30, postmark_trace.counts(20, 30).created)
    assert (figures.latency_us.p99, [*target.root.iterdir()]) == (None, [])


@pytest.mark.quick
def test_wrong_counts_give_no_figure(tmp_path, monkeypatch):
    monkeypatch.setattr(postmark_trace, "counts", lambda *_: Counts(1, 1, 1, 1))
    with pytest.raises(LocalError, match="expected"):
        run_once(PostMark(20, 30), FakeTarget(tmp_path))


@pytest.mark.quick
@pytest.mark.parametrize("size", [(0, 20), (20, 9), (2**31, 20), (1, 1000)])
def test_an_impossible_size_is_refused_beforehand(size):
    with pytest.raises(LocalError):
        PostMark(*size).check()


@pytest.mark.quick
def test_a_users_file_decides_the_case(tmp_path):
    (path := tmp_path / "job").write_text("set number 12\nset transactions 15\nset subdirectories 2\nrun\n")
    job = PostMark(config=str(path))
    assert run_once(job, FakeTarget(tmp_path))[""].operations == 15
    assert job.case.settings["files"] == 12
    assert job.case != PostMark(12, 15).case


@pytest.mark.quick
def test_runs_at_once_last_from_the_first_start_to_the_last_end():
    one = Result(5, 10, Counts(1, 1, 1, 1), 1.0, 2.0, 1.0, ())
    both = together([one, replace(one, creation_s=2.0, transactions_s=3.0)])
    assert (both.transactions, both.transactions_s) == (20, 4.0)


@pytest.mark.quick
def test_latencies_need_every_change():
    counts = postmark_trace.counts(20, 30)
    changes = range(0, 7 * (counts.created + counts.deleted), 7)
    assert latencies_ns(changes, 20, 30) == [7] * 30
    assert latencies_ns(changes[1:], 20, 30) == []


@pytest.mark.full
@needs_fuse
def test_a_server_dies_during_the_transactions(tmp_path):
    (row,) = measured([PostMark(100, 600)], [Cell(b=1, t=1, durability="async", fault=Fault.DEAD)], tmp_path).rows
    assert row.figures.struck_after_s is not None
    assert row.figures.stall_ms == pytest.approx(row.figures.latency_us.max / 1000, rel=1e-3)
