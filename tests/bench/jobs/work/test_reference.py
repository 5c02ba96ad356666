"""Wrong results are noticed.  These tests need no mount."""

import shutil

import pytest

from qunfs.bench.jobs.work.job import Everyday, Reading, Work
from qunfs.bench.jobs.work.reference import Reference
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import needs

pytestmark = pytest.mark.full


def after_steps(job, place):
    """Run and check the job's steps, and return their reference and their directory."""
    job._make_input(place / "source")
    reference = Reference(place / "source", job.chosen, job.writing, job.below)
    (top := place / "top" / job.below).mkdir(parents=True)
    reference.run(job.writing, place / "top")
    for step in job.chosen:
        reference.run(step.before, top)
        reference.check_output(step, reference.run(step.command, top))
    reference.check_results(top)
    return reference, top


def test_failures_and_wrong_results_are_noticed(tmp_path):
    job = Work(10, steps="md5sum")
    reference, top = after_steps(job, tmp_path)
    _, md5sum = job.chosen
    with pytest.raises(LocalError, match="No such file"):
        reference.run(md5sum.command, tmp_path)
    (top / "tree/lib/__init__.py").write_text("damaged")
    with pytest.raises(LocalError, match="after untar, tree/lib/__init__"):
        reference.check_results(top)
    with pytest.raises(LocalError, match="output of md5sum differs"):
        reference.check_output(md5sum, reference.run(md5sum.command, top))


@needs("postmark")
def test_postmark_is_judged_by_its_counts_and_errors(tmp_path):
    job = Work(10, steps="postmark", files=20, transactions=20)
    reference, top = after_steps(job, tmp_path)
    (step,) = job.chosen
    assert {line.split()[1] for line in reference.run(step.command, top)} == {"created", "read", "appended", "deleted"}
    (top / "postmark/3").mkdir()  # the name of one of its files
    with pytest.raises(LocalError, match="postmark"):
        reference.check_output(step, reference.run(step.command, top))


def test_the_eight_trees_differ(tmp_path):
    _, top = after_steps(Work(10, steps="untars+untars-at-once"), tmp_path)
    assert len(list(top.glob("*/*/tree/lib"))) == 16
    assert len({path.read_bytes() for path in top.glob("*/*/tree/lib/__init__.py")}) == 8


@needs("git")
def test_wrong_bytes_and_missing_files_change_what_the_reading_steps_print(tmp_path):
    job = Reading(10)
    reference, top = after_steps(job, tmp_path)
    (top / "tree/lib/__init__.py").write_text("damaged")
    shutil.rmtree(top / "py/json")  # Python would then import its own
    for step in job.chosen:
        with pytest.raises(LocalError, match=f"output of {step.name} differs"):
            reference.check_output(step, reference.run(step.command, top))


@pytest.mark.long
@needs("fio")
@pytest.mark.parametrize(
    ("name", "damaged"),
    [
        ("ls-l", "../ls-l/0"),
        ("random-write", "../random-write"),
        ("direct-read", "../direct-read"),
        ("append", "log"),
        ("sqlite", "rows.db"),
        ("create-remove", "create-remove/0/0"),
        ("parallel-read", "../parallel-read/0"),
        ("rename-dir", "rename-dir/0"),
    ],
)
def test_an_everyday_step_notices_a_damaged_file(tmp_path, name, damaged):
    job = Everyday(10, steps=name)
    reference, top = after_steps(job, tmp_path)
    (step,) = job.chosen
    (top / damaged).write_bytes(bytes(10 << 20))
    if step.check or step.result:
        with pytest.raises(LocalError, match=name):
            reference.check_results(top)
    else:
        with pytest.raises(LocalError, match=name):
            reference.check_output(step, reference.run(step.command, top))
