"""The replay in time slices does PostMark's work."""

import pytest

from qunfs.bench.jobs.postmark import PostMark
from qunfs.bench.jobs.postmark_slices import PostmarkReplay, PostMarkSlices
from qunfs.bench.jobs.postmark_trace import actions
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import FakeTarget, run_once

pytestmark = pytest.mark.quick


def test_a_slice_is_of_postmarks_case_and_leaves_nothing(tmp_path):
    target = FakeTarget(tmp_path)
    job = PostMarkSlices(20, 30)
    assert run_once(job, target)[""].ops_per_s > 0
    assert (job.case, [*target.root.iterdir()]) == (PostMark(20, 30).case, [])


def test_the_files_are_those_of_the_trace(tmp_path):
    PostmarkReplay(tmp_path, 20).run(1 + 30)
    sizes = {action.name: action.size for action in actions(20, 30) if action.phase != "deletion"}
    found = {path.name: path.stat().st_size for path in tmp_path.iterdir()}
    assert found == {name: size for name, size in sizes.items() if size}


def test_lost_data_is_noticed(tmp_path):
    replay = PostmarkReplay(tmp_path, 20)
    replay.run(1)
    for path in tmp_path.iterdir():
        path.write_bytes(b"")
    with pytest.raises(LocalError, match="bytes instead of"):
        replay.run(30)
