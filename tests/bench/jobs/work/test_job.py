import shutil
from contextlib import contextmanager
from statistics import geometric_mean

import pytest

from qunfs.bench.jobs.work.job import Everyday, Work
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import FakeTarget, run_once
from tests.support.programs import needs


def test_a_step_brings_those_that_it_needs_and_cold_ones_come_last():
    steps = Work(steps="cold-read+sqlite-select+git-status").chosen
    names = ["untar", "git-commit", "git-status", "sqlite-insert", "sqlite-select", "cold-read"]
    assert [step.name for step in steps] == names


@pytest.mark.parametrize(
    ("job", "why"),
    [
        (Work(steps="unta"), "not a step"),
        (Work(steps="rm-all+cold-ls"), "leaves nothing for cold-ls"),
        (Work(steps="postmark", files=5, transactions=3000), "runs out of files"),
        (Everyday(steps="direct-read"), "install the package fio"),
    ],
)
def test_what_cannot_work_is_refused(job, why, monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda program: None if program == "fio" else program)
    with pytest.raises(LocalError, match=why):
        job.check()


@pytest.mark.full
def test_the_mean_leaves_out_cold_steps_and_those_that_only_prepare(tmp_path):
    target = FakeTarget(tmp_path)
    parts = run_once(Work(10, steps="find+md5sum+cold-ls"), target)
    assert [*parts] == ["", "find", "md5sum", "cold-ls"]
    mean = geometric_mean([parts["find"].ops_per_s, parts["md5sum"].ops_per_s])
    assert parts[""].ops_per_s == pytest.approx(mean, rel=0.01)
    assert (len(target.mounts), [*target.root.iterdir()]) == (2, [])


@pytest.mark.full
@needs("git")
@pytest.mark.parametrize(("steps", "mounts"), [("untar+rm-all", 1), ("rm+rm-all", 2), ("cold-git-status+cold-rm", 3)])
def test_a_remount_is_for_a_cold_step_or_for_files_to_check(tmp_path, steps, mounts):
    run_once(Work(10, steps=steps), target := FakeTarget(tmp_path))
    assert len(target.mounts) == mounts


@pytest.mark.full
def test_a_file_that_a_remount_loses_fails_the_run(tmp_path):
    class Losing(FakeTarget):
        @contextmanager
        def mounted(self, count=0, options=""):
            yield [self.root]
            next(self.root.rglob("*.py")).unlink()

    with pytest.raises(LocalError, match="after untar"):
        run_once(Work(10, steps="untar"), Losing(tmp_path))


@pytest.mark.full
def test_each_run_writes_its_input_anew_and_all_share_one_reference(tmp_path):
    job = Everyday(10, steps="ls-l")
    targets = [FakeTarget(tmp_path / name) for name in "ab"]
    for target in targets:
        assert run_once(job, target)["ls-l"].operations == 10
        assert (len(target.mounts), [*target.root.iterdir()]) == (3, [])
    assert [len([*target.scratch.iterdir()]) for target in targets] == [1, 0]
