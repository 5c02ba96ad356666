"""The drill that provokes a repair, on a real cluster."""

import json
import os
from contextlib import suppress

import pytest

from qunfs.admin.repair_drill import leave_unfinished
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import mounted, running
from tests.support.programs import eventually, needs_fuse, qunfs


def drilled(cluster):
    """A server that has just started may still say that it is busy, and the drill then asks to try again."""
    chosen = []

    def is_done():
        with suppress(LocalError):
            chosen.extend(leave_unfinished(cluster, None))
        return bool(chosen)

    eventually(is_done)
    return chosen


@pytest.mark.full
@needs_fuse
def test_the_next_update_repairs_the_top_directory_and_nothing_has_changed(tmp_path):
    with running(tmp_path / "c", b=1) as made, mounted(made.directory, tmp_path / "m") as mount:
        (mount / "kept").write_text("text")
        before = mount.stat()
        for _ in range(2):  # The second drill repairs what the first has left.
            assert drilled(made) == [0, 1]
        assert mount.stat() == before
        out = tmp_path / "out"
        assert qunfs("trace", mount, "--protocol", "--json", "-o", out, "--", "mkdir", mount / "new").returncode == 0
        *operations, end = map(json.loads, out.read_text().splitlines())
        requests = {report["request"] for one in operations for report in one["rounds"]}
        assert requests & {"BARRIER", "INLINE_REPAIR"}
        assert end["proofs"] == []
        assert (sorted(os.listdir(mount)), (mount / "kept").read_text()) == (["kept", "new"], "text")


@pytest.mark.full
@needs_fuse
def test_it_refuses_a_directory_that_is_delegated(tmp_path):
    with running(tmp_path / "c", b=0, t=1) as made, mounted(made.directory, tmp_path / "m", "-o", "writeback") as mount:
        for number in range(30):
            (mount / str(number)).mkdir()
        assert qunfs("drill", made.directory, "repair").returncode == 1
        assert len(os.listdir(mount)) == 30


@pytest.mark.full
def test_it_passes_over_a_server_that_is_down(tmp_path):
    with running(tmp_path / "c", b=0, t=2) as made:
        processes.stop(made, [0])
        assert drilled(made) == [1, 2, 3]


@pytest.mark.parametrize("words", [("repair", "--server", 1), ("repair", "--", "true"), ("die",)])
def test_only_the_other_faults_take_a_server_and_a_command(tmp_path, words):
    assert qunfs("drill", tmp_path, *words).returncode == 2
