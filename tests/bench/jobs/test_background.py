"""Programs that run beside a job."""

import pytest

from qunfs.bench.jobs.background import in_background
from qunfs.host.processes import wait_gone
from qunfs.protocol.model.errors import LocalError


def test_programs_are_awaited_and_stopped(tmp_path):
    with in_background("it", [["sh", "-c", "echo at $$.; exec sleep 100"]] * 2, r"at (\d+)\.", tmp_path) as started:
        assert [int(match[1]) for match in started.values()] == [*started]
    assert len(started) == 2
    assert not wait_gone([*started], 0)


@pytest.mark.parametrize("ready", ["broken", "never"])
def test_a_program_that_ends_early_gives_no_figure(tmp_path, ready):
    with pytest.raises(LocalError, match="broken"), in_background("it", [["echo", "broken"]], ready, tmp_path) as pids:
        wait_gone([*pids], 100)
