"""The everyday jobs of ``qunfs bench work`` notice wrong results.  These tests need no mount."""

import shutil

import pytest

from qunfs.bench.workloads.work.everyday import EverydayJob
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import needs

pytestmark = pytest.mark.long


@needs("fio")
@pytest.mark.parametrize(
    ("name", "damaged"),
    [
        ("ls-l", "ls-l/0"),
        ("random-write", "random-write"),
        ("direct-read", "direct-read"),
        ("append", "own/log"),
        ("sqlite", "own/rows.db"),
        ("create-remove", "own/create-remove/0/0"),
        ("parallel-read", "parallel-read/0"),
        ("rename-dir", "own/rename-dir/0"),
    ],
)
def test_a_damaged_file_is_noticed(tmp_path, name, damaged):
    job = EverydayJob(tmp_path / "source", [name], 10, 1)
    top = tmp_path / "top"
    (own := top / "own").mkdir(parents=True)
    job.write(top)
    step = job.steps[0]
    job.check_output(step, job.run(step.command, own))
    job.check(own)
    (top / damaged).write_bytes(bytes(10 << 20))
    if name in ("ls-l", "direct-read", "parallel-read"):
        with pytest.raises(LocalError, match=name):
            job.check_output(step, job.run(step.command, own))
    else:
        with pytest.raises(LocalError, match=name):
            job.check(own)


@pytest.mark.quick
def test_a_missing_fio_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda program: None if program == "fio" else program)
    with pytest.raises(LocalError, match="install the package fio"):
        EverydayJob(tmp_path / "source", ["direct-read"], 10, 1)
