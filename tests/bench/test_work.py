from pathlib import Path
from typing import Any

import pytest

from qunfs.bench.workloads.work import tree
from qunfs.bench.workloads.work.steps import Job, steps_for
from qunfs.bench.workloads.work.turns import set_shares
from qunfs.protocol.model.errors import LocalError


def test_a_tree_has_its_size_and_depends_on_the_seed_alone(tmp_path: Path) -> None:
    for name, seed in (("a", 1), ("b", 1), ("c", 2)):
        files = tree.generate(tmp_path / name, 30, seed)
        assert len(tree.contents(tmp_path / name)) == 30
        assert sum((tmp_path / name / file).stat().st_size for file in files) == pytest.approx(405_000, abs=30)
    assert tree.contents(tmp_path / "a") == tree.contents(tmp_path / "b") != tree.contents(tmp_path / "c")


def test_a_step_brings_those_that_it_needs() -> None:
    assert [step.name for step in steps_for(["rm", "git-status"])] == ["untar", "git-commit", "git-status", "rm"]


def test_failures_and_wrong_results_are_noticed(tmp_path: Path) -> None:
    job = Job(tmp_path / "source", ["md5sum"], 10, 1)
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
        Job(tmp_path, ["untar"], 10, 1)
