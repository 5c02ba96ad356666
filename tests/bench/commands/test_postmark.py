"""``qunfs bench postmark`` says what it measured, and gives no speed for writes that failed."""

import subprocess
from unittest.mock import Mock

import pytest

from qunfs.bench.commands import running
from tests.bench.commands.commands import bench, result
from tests.support.commands import here
from tests.support.disks import disk
from tests.support.programs import needs, needs_fuse


@pytest.mark.full
@needs("postmark")
def test_the_file_system_behind_a_directory_is_named(tmp_path):
    code, said = here(
        "bench", "postmark", "--files", 20, "--transactions", 20, "--attempts", 1, "--directory", tmp_path
    )
    found = subprocess.check_output(["findmnt", "-no", "FSTYPE,TARGET", "-T", tmp_path], text=True)
    assert code == 0
    assert " ".join(found.splitlines()[-1].split()) in said.replace(" file system at", "")
    assert "trips" not in said


@pytest.mark.full
@needs_fuse
@needs("postmark")
@pytest.mark.parametrize(
    "words",
    [
        ("postmark", "--config", "job", "--directory", "small"),
        ("postmark", "--config", "job", "-b", 0, "--in", "small"),
        (
            "compare",
            "--run",
            "postmark $OLDPWD/job",
            "-b",
            0,
            "--repeat",
            1,
            "--in",
            "small",
            "--contents",
            "replicated",
        ),
    ],
    ids=["directory", "cluster", "command"],
)
def test_a_full_disk_gives_no_result(tmp_path, words):
    settings = ("size 4000000", "number 30", "transactions 10", "write 1048576", "read 1048576", "buffering false")
    (tmp_path / "job").write_text("".join(f"set {one}\n" for one in settings) + "run\nquit\n")
    with disk(tmp_path / "small", "size=48m") as small:
        ended = bench(*words, "--json", "out", cwd=tmp_path)
        left = [path.suffix for path in small.iterdir()]
    assert (ended.returncode, ended.stdout, (tmp_path / "out").exists()) == (1, "", False), ended.stderr
    assert left == [".log"] * ("--in" in words)


@pytest.mark.full
@needs_fuse
@needs("postmark")
def test_a_run_in_memory_is_marked(tmp_path):
    with disk(tmp_path / "memory", "size=200m") as memory:
        made = result("postmark", "-b", 0, "--files", 20, "--transactions", 20, "--attempts", 1, "--in", memory)
    assert (made["file_system"], made["in_memory"]) == ("tmpfs", True)


@pytest.mark.long
@needs_fuse
@needs("postmark")
def test_a_higher_level_gets_the_time_that_it_adds(tmp_path):
    words = ("-b", "0,1", "--files", 20, "--transactions", 20, "--attempts", 1, "--in", tmp_path)
    made = result("postmark", *words)
    first, second = made["results"]
    assert second["added_ms"] == pytest.approx(1000 / second["ops_per_s"] - 1000 / first["ops_per_s"], abs=0.01)


@pytest.mark.full
@needs_fuse
@needs("postmark")
def test_each_mount_runs_the_whole_workload(tmp_path):
    words = ("--files", 10, "--transactions", 20, "--attempts", 1, "--in", tmp_path)
    made = result("postmark", "-b", 0, "--mounts", 2, *words)
    assert (made["mounts"], made["transactions"], made["operations"], made["durability"]) == (2, 20, 40, "sync")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("words", "cells"),
    [
        ([], [("qunfs", "")]),
        (["--nocto", "--also", "writeback"], [("qunfs", "nocto"), ("qunfs", "nocto,writeback")]),
        (["--floor"], [("qunfs", ""), ("qunfs", "nocto"), ("passthrough", ""), ("directory", "")]),
        (["--floor", "--nocto"], [("qunfs", "nocto"), ("passthrough", ""), ("directory", "")]),
    ],
)
@needs_fuse
def test_the_flags_choose_the_cells(monkeypatch, words, cells):
    monkeypatch.setattr(running, "run", run := Mock())
    assert here("bench", "postmark", *words)[0] == 0
    _, _, (_, chosen) = run.call_args.args
    assert [(cell.kind, cell.also) for cell in chosen] == cells


@pytest.mark.quick
@pytest.mark.parametrize(
    "words", ["--direct --nocto", "--directory d -b 1", "--config f --files 9", "--mounts 2 --floor", "--client c"]
)
def test_a_flag_without_effect_is_refused(words):
    assert here("bench", "postmark", *words.split())[0] == 2
