"""The parts of ``qunfs bench work --reading`` that need no mount."""

import os
import shutil

import pytest
import typer

from qunfs.bench.commands.target_options import by_rival, pids_of
from qunfs.bench.harness.mounting import NoServers
from qunfs.bench.harness.targets import BenchmarkTarget, set_shares
from qunfs.bench.workloads.work.reading import OPENS, ReaderMount, ReadingJob, stale_opens
from qunfs.protocol.model.errors import LocalError


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_wrong_bytes_and_missing_files_change_what_the_steps_print(tmp_path):
    job = ReadingJob(tmp_path / "source", 10, 1)
    top = tmp_path / "top"
    top.mkdir()
    job.write(top)
    steps = {step.name: step for step in job.steps[1:]}
    assert list(steps) == ["random", "grep", "tar", "random-again", "git-status", "imports"]
    for step in steps.values():
        job.check_output(step, job.run(step.command, top))
    (top / "tree/lib/__init__.py").write_text("damaged")
    shutil.rmtree(top / "py/json")  # Python would then import its own
    for step in steps.values():
        with pytest.raises(LocalError, match=f"output of {step.name} differs"):
            job.check_output(step, job.run(step.command, top))


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_each_turn_reads_files_that_no_earlier_one_has_read(tmp_path):
    job = ReadingJob(tmp_path / "source", 10, 1)
    top = tmp_path / "top"
    remounts = []
    reader = ReaderMount(BenchmarkTarget({}, top, NoServers(), None), "", None, lambda: remounts.append(1)).at(1, None)
    top.mkdir()
    job.write(top)
    for turn in range(3):
        job.renew(reader)
        assert ((top / "note").read_text(), len(remounts)) == ("\n", turn)
        (top / "note").write_text("used")


def test_stale_opens_are_counted(tmp_path):
    (old := tmp_path / "old").write_text("0000")
    assert stale_opens(tmp_path / "new", tmp_path / "new") == 0
    assert stale_opens(tmp_path / "new", old) == OPENS - 1


def test_rivals_are_compared_at_the_same_delay_and_with_each_other():
    kinds = [{"b": 1, "variant": "fuse"}, *({"b": None, "variant": name, "rival": True} for name in "xy")]
    runs = [{"ops_per_s": rate} for rate in (10, 20, 40, 4, 2, 1)]
    set_shares([kind | {"delay_ms": ms} for ms in (1, 20) for kind in kinds], runs)
    assert [run.get("share_of_x") for run in runs] == [0.5, None, 2, 2, None, 0.5]


def test_options_about_rivals_are_parsed():
    assert by_rival("--rival-mount", ["x=mount -o a=b"], ["x", "y"]) == {"x": "mount -o a=b"}
    assert pids_of([f"x={os.getpid()},{os.getppid()}"], ["x"]) == {"x": [os.getpid(), os.getppid()]}


@pytest.mark.parametrize("texts", [["y=1"], ["x"], ["x=1", "x=1"], ["x=self"], ["x=1,"], ["x=99999999"]])
def test_wrong_process_ids_are_refused(texts):
    with pytest.raises(typer.BadParameter):
        pids_of(texts, ["x"])
