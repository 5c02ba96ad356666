"""A user's command and its guards, without a cluster."""

import shlex

import pytest

from qunfs.bench.jobs.metric import MetricReader
from qunfs.bench.jobs.shell import Shell
from qunfs.bench.measure.job import RunLeftOut
from qunfs.bench.measure.scheduler import Plan
from qunfs.bench.rows import Cell
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import PLAIN, FakeTarget, measured, run_once
from tests.support.programs import needs_fuse

pytestmark = [pytest.mark.quick, needs_fuse]

LEVEL = Cell(b=0, t=0)


@pytest.fixture
def run(tmp_path):
    def run(command, cell=LEVEL, **fields):
        return run_once(Shell(command, lambda: tmp_path, **fields), FakeTarget(tmp_path, cell))[""]

    return run


def test_the_reads_and_writes_of_descendants_are_counted(run):
    few, many = (run(f"(dd if=/dev/zero of=f bs=1 count={count} status=none; true); true") for count in (100, 600))
    assert many.system_calls - few.system_calls == 1000


@pytest.mark.parametrize(
    ("command", "is_marked"),
    [("touch f; sleep 1000 &", True), ("touch f; setsid -f sleep 1000", True), ("touch f & wait", False)],
    ids=["background", "detached", "awaited"],
)
def test_a_command_that_leaves_processes_is_marked(run, command, is_marked):
    assert run(command).extra["left_running"] == is_marked


@pytest.mark.parametrize("cell", [LEVEL, PLAIN])
def test_a_command_must_use_its_directory(run, cell):
    with pytest.raises(LocalError, match="did not use"):
        run("cat missing; true", cell)


@pytest.mark.parametrize(("cell", "error"), [(LEVEL, LocalError), (PLAIN, RunLeftOut)])
def test_a_failure_ends_the_comparison_except_in_a_plain_directory(run, cell, error):
    with pytest.raises(error):
        run("touch f; exit 3", cell)


def test_a_command_that_failed_in_a_plain_directory_does_not_run_there_again(tmp_path):
    job = Shell(f"echo >>{shlex.quote(str(tmp_path))}/runs; false", lambda: tmp_path)
    assert measured([job], [PLAIN], tmp_path, Plan(rounds=2)).rows == []
    assert (tmp_path / "runs").read_text() == "\n"


@pytest.mark.parametrize("command", ["./job.sh", "cat job.sh; true"], ids=["fails", "idle"])
def test_a_relative_path_to_the_users_directory_is_pointed_out(run, tmp_path, monkeypatch, command):
    (tmp_path / "job.sh").touch()
    monkeypatch.chdir(tmp_path)
    with pytest.raises(LocalError, match=r"\$OLDPWD/job.sh"):
        run(command)


@pytest.mark.parametrize(("is_warm", "counts"), [(False, [1, 2]), (True, [2])])
def test_the_preparation_runs_once_and_on_its_own_mount_unless_warm(tmp_path, is_warm, counts):
    job = Shell("cat f", lambda: tmp_path, "echo $QUNFS_MOUNTS >>f", is_warm)
    run_once(job, target := FakeTarget(tmp_path, Cell(b=0, t=0, mounts=2)))
    assert [count for count, _ in target.mounts] == counts
    for name in ("b0-healthy-1.txt", "b0-healthy-1.rank-1.txt", "b0-healthy-1.files/f"):
        assert (tmp_path / name).read_text() == "2\n"
    assert (job.case.settings["cold"], [*target.root.iterdir()]) == (not is_warm, [])


@pytest.mark.parametrize(
    "rest",
    ["[ $QUNFS_RANK = 1 ] || echo ops/s: 5", "[ $QUNFS_RANK = 1 ] && exit 3; sleep 1000"],
    ids=["metric", "code"],
)
def test_the_rank_that_is_at_fault_is_named(run, rest):
    with pytest.raises(LocalError, match=r"rank-1\.txt$"):
        run(f"touch f; {rest}", Cell(b=0, t=0, mounts=2), metric=MetricReader(r"ops/s: (\d+)"))
