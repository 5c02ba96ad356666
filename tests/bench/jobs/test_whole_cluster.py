"""The jobs that need a cluster to themselves, at a tiny size."""

import signal
import sys
from unittest.mock import Mock

import pytest

from qunfs.bench.cells.target import Access, Strike
from qunfs.bench.jobs import probed_tree
from qunfs.bench.jobs.probed_tree import ProbedTree, Span
from qunfs.bench.jobs.resize import Resize, effect_on_mount
from qunfs.bench.jobs.scale import Scale
from qunfs.bench.jobs.snapshot import Snapshot
from qunfs.bench.jobs.soak import Soak
from qunfs.bench.measure.meter import Meter
from qunfs.bench.measure.scheduler import Plan, Scheduler
from qunfs.bench.rows import Cell, Fault
from qunfs.bench.system import Interrupted, processes_of
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from tests.bench.commands.commands import place
from tests.bench.fakes import ORIGIN, FakeTarget, measured
from tests.support.programs import needs_fuse

__all__ = ["place"]

COPY = Span(100, 180)
RESIZE = Resize(files=20, to=1, alone_s=0.1)


def parts_of(job, place, contents="local"):
    rows = measured([job], [Cell(b=0, t=0, durability="sync", contents=contents)], place).rows
    assert not any(row.facts.struck for row in rows)
    return {row.part: row.figures for row in rows}


@pytest.mark.parametrize("other", [{"fault": Fault.DEAD}, {"b": 1}, {"mounts": 2}, {"delay_ms": 1}])
def test_a_resize_suits_no_cell_that_its_rows_would_misname(other):
    assert RESIZE.suits(Cell(b=0, t=1))
    assert not RESIZE.suits(Cell(**{"b": 0, "t": 1, **other}))


@pytest.mark.parametrize("pause", [Span(179, 183), Span(181, 185)])
def test_the_pause_is_the_longest_wait_that_reaches_past_the_seal(pause):
    figures = effect_on_mount(COPY, [Span(120, 127), pause, Span(190, 191)])
    assert figures == {"copy_s": 80, "pause_s": 4, "other_wait_s": 7, "beside_per_s": 1 / 80}


def test_a_second_wait_after_the_seal_is_told_too():
    assert effect_on_mount(COPY, [Span(120, 121), Span(180, 184), Span(190, 193)])["other_wait_s"] == 3


@pytest.mark.full
def test_an_error_of_the_probe_ends_the_command(tmp_path, monkeypatch):
    endless = [sys.executable, "-c", "import signal; signal.pause()", str(tmp_path)]
    monkeypatch.setattr(probed_tree, "command_line", lambda *_: endless)
    meter = Meter(RESIZE.case, FakeTarget(tmp_path), Strike(), list, Mock())
    tree = ProbedTree(Mock(system=Mock(scratch=tmp_path)), meter, tmp_path, 1)
    (tmp_path / "probe").rename(tmp_path / "gone")
    with pytest.raises(FileNotFoundError):
        tree.command("part", "words", pause_s=0)
    assert processes_of(tmp_path) == []


@pytest.mark.long
@needs_fuse
@pytest.mark.parametrize("contents", ["local", "replicated"])
def test_a_mount_works_on_through_a_resize(place, contents):
    parts = parts_of(RESIZE, place, contents)
    whole = parts[""].extra
    assert whole["checked"]
    assert 0 < whole["copy_s"] < parts[""].seconds
    assert min(whole["pause_s"], whole["other_wait_s"], parts["resize"].extra["command_s"]) > 0
    assert whole["servers_pause_s"] is not None
    assert parts["resize"].extra["memory_mib"] > 5


@pytest.mark.long
@needs_fuse
@pytest.mark.parametrize("end", [Interrupted, LocalError])
def test_a_run_that_ends_in_the_pause_leaves_neither_set_of_servers(place, end):
    def on_progress(line):
        if line.startswith("sealing"):
            if end is Interrupted:
                raise Interrupted
            (command,) = processes_of(place, "resize")
            processes.send_signal(command, signal.SIGKILL)

    with pytest.raises(end):
        Scheduler(ORIGIN, Plan(), Access(place), Mock(progress=on_progress)).measure([([RESIZE], [Cell(b=0, t=0)])])


@pytest.mark.long
@needs_fuse
def test_a_snapshot_stores_less_if_nothing_has_changed(place):
    parts = parts_of(Snapshot(files=20, alone_s=0.1), place, "replicated")
    assert [*parts] == ["", "first", "unchanged", "changed", "busy"]
    assert parts[""].extra["checked"]
    assert parts["first"].extra["stored_kb"] > parts["unchanged"].extra["stored_kb"]
    assert parts["busy"].extra["longest_transaction_s"] > 0


@pytest.mark.full
def test_the_run_is_the_step_shown_once_its_own_cluster_has_started(place):
    view = Mock()
    job = Scale()
    job.run = Mock(side_effect=lambda *_: steps.append(view.step.call_args.args[0]))
    steps = []
    Scheduler(ORIGIN, Plan(), Access(place), view).measure([([job], [Cell(b=0, t=0)])])
    assert [job.case.title in step for step in steps] == [True]


@pytest.mark.long
def test_scale_times_each_procedure(place):
    parts = parts_of(Scale(names=150, files=200, count=10), place)
    assert [*parts] == ["", "create", "lookup", "readdir", "remove"]
    assert [figures.operations for figures in parts.values()] == [40, 10, 10, 10, 10]


@pytest.mark.long
@needs_fuse
@pytest.mark.parametrize(
    ("contents", "more"), [("local", ()), ("replicated", ("block_servers", "upkeep"))], ids=["local", "replicated"]
)
def test_a_soak_samples_every_process_and_keeps_below_its_rate(place, contents, more):
    parts = parts_of(Soak(minutes=0.02, periods=2, files=20, rate=10), place, contents)
    last = parts["period 2"].extra
    assert parts[""].extra["checked"]
    assert 2 <= parts[""].operations <= 2 * 7
    assert last["dead_objects"] + last["tombstones"] == parts[""].operations
    for kind in ("mount", "replicas", *more):
        assert last[f"{kind}_mb"] > 5
        assert last[f"{kind}_descriptors"] > 0
    assert last["replicas_disk_mb"] > 0
