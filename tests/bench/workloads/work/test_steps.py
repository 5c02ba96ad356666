import shutil
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from qunfs.bench.harness.targets import set_shares
from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.bench.workloads.work import tree
from qunfs.bench.workloads.work.steps import CommandWorkload, steps_for
from qunfs.protocol.model.errors import LocalError


def test_a_tree_has_its_size_and_depends_on_the_seed_alone(tmp_path: Path) -> None:
    for name, seed in (("a", 1), ("b", 1), ("c", 2)):
        files = tree.generate(tmp_path / name, 30, seed)
        assert len(tree.contents(tmp_path / name)) == 30
        assert sum((tmp_path / name / file).stat().st_size for file in files) == pytest.approx(405_000, abs=30)
    assert tree.contents(tmp_path / "a") == tree.contents(tmp_path / "b") != tree.contents(tmp_path / "c")


def test_a_step_brings_those_that_it_needs() -> None:
    assert [step.name for step in steps_for(["rm", "git-status"])] == ["untar", "git-commit", "git-status", "rm"]


@pytest.mark.full
def test_failures_and_wrong_results_are_noticed(tmp_path: Path) -> None:
    job = CommandWorkload(tmp_path / "source", ["md5sum"], 10, 1)
    untar, md5sum = job.steps
    with pytest.raises(LocalError, match="No such file"):
        job.run(md5sum.command, tmp_path)
    job.run(untar.command, tmp_path)
    job.check_results(tmp_path)
    (tmp_path / "tree/lib/__init__.py").write_text("damaged")
    with pytest.raises(LocalError, match="after untar, tree/lib/__init__"):
        job.check_results(tmp_path)
    with pytest.raises(LocalError, match="output of md5sum differs"):
        job.check_output(md5sum, job.run(md5sum.command, tmp_path))


def test_durabilities_are_compared_under_the_same_mount_options() -> None:
    places = [{"b": 1, "durability": kind, "variant": name} for kind in ("async", "sync") for name in ("a", "b")]
    runs: list[dict[str, Any]] = [{"ops_per_s": rate, "parts": []} for rate in (10, 20, 5, 4)]
    set_shares(places, runs)
    assert [run.get("share_of_async") for run in runs] == [None, None, 0.5, 0.2]


def test_a_missing_program_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(LocalError, match="tar is missing; install the package tar"):
        CommandWorkload(tmp_path, ["untar"], 10, 1)


def test_a_mount_is_compared_with_rivals_and_with_those_that_differ_in_one_thing() -> None:
    ours = [
        {"b": 1, "variant": "a", "contents": kind, "delay_ms": ms} for kind in ("local", "replicated") for ms in (2, 9)
    ]
    runs: list[dict[str, Any]] = [{"ops_per_s": rate} for rate in (40, 20, 10, 2, 5)]
    set_shares([*ours, {"b": None, "variant": "other", "rival": True}], runs)
    assert [run.get("share_of_other") for run in runs] == [8, 4, 2, 0.4, None]
    assert [run.get("share_of_local") for run in runs] == [None, None, 0.25, 0.1, None]
    assert [run.get("share_of_least_delay") for run in runs] == [None, 0.5, None, 0.2, None]


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("postmark"), reason="needs postmark")
def test_postmark_as_a_step_is_judged_by_its_counts_and_errors(tmp_path: Path) -> None:
    job = CommandWorkload(tmp_path / "source", ["postmark"], 10, 1, (20, 20))
    (step,) = job.steps
    job.run(step.before, tmp_path)
    printed = job.run(step.command, tmp_path)
    assert {line.split()[1]: int(line.split()[0]) for line in printed} == asdict(postmark_trace.counts(20, 20))
    job.check_output(step, printed)
    (tmp_path / "postmark/3").mkdir()  # the name of one of its files
    with pytest.raises(LocalError, match="postmark"):
        job.check_output(step, job.run(step.command, tmp_path))


def test_a_postmark_that_would_end_early_is_no_step(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="runs out of files"):
        CommandWorkload(tmp_path / "source", ["postmark"], 10, 1, (5, 3000))


@pytest.mark.full
def test_what_is_removed_needs_no_check(tmp_path: Path) -> None:
    assert not CommandWorkload(tmp_path / "a", ["untar", "rm-all"], 10, 1).leaves_results
    assert CommandWorkload(tmp_path / "b", ["rm", "rm-all"], 10, 1).leaves_results


@pytest.mark.full
def test_eight_untars_leave_the_same_trees_in_a_row_and_at_once(tmp_path: Path) -> None:
    job = CommandWorkload(tmp_path / "source", ["untars", "untars-at-once"], 10, 1)
    top = tmp_path / "top"
    top.mkdir()
    for step in job.steps:
        job.run(step.before, top)
        assert job.run(step.command, top) == []
    job.check_results(top)
    assert len(list(top.glob("*/*/tree/lib"))) == 16
    assert len({path.read_bytes() for path in top.glob("*/*/tree/lib/__init__.py")}) == 8


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_cold_steps_run_on_one_tree(tmp_path: Path) -> None:
    job = CommandWorkload(tmp_path, ["cold-ls", "cold-git-status", "cold-rm"], 10, 1)
    assert [step.name for step in job.steps if step.cold] == ["cold-ls", "cold-git-status", "cold-rm"]
    with pytest.raises(LocalError, match="output of cold-ls differs"):
        job.check_output(steps_for(["cold-ls"])[-1], [])
