"""The benchmark of a resize sorts waits and runs by the time of the seal, and its probe reports errors."""

import time

import pytest

from qunfs.bench.workloads.postmark.background_load import Span
from qunfs.bench.workloads.resize.probe import LatencyProbe
from qunfs.bench.workloads.resize.rounds import effect_on_mount
from qunfs.protocol.model.errors import LocalError

COMMAND = Span(100, 200)
SEALED = 180
BEFORE = [Span(0, 9), Span(9, 20)]


@pytest.mark.parametrize("pause", [Span(179, 183), Span(181, 185)])
def test_the_pause_is_the_longest_wait_that_reaches_past_the_seal(pause):
    waits = [Span(10, 90), Span(120, 127), pause, Span(190, 191), Span(201, 290)]
    figures = effect_on_mount(COMMAND, SEALED, waits, BEFORE, [])
    assert (figures["copy_s"], figures["pause_s"], figures["other_wait_s"]) == (80, 4, 7)


def test_a_second_wait_after_the_seal_is_told_too():
    assert (
        effect_on_mount(COMMAND, SEALED, [Span(120, 121), Span(180, 184), Span(190, 193)], BEFORE, [])["other_wait_s"]
        == 3
    )


def test_only_runs_that_end_before_the_seal_count_for_the_copy():
    beside = [Span(100, 130), Span(130, 180), Span(180, 195), Span(195, 201)]
    figures = effect_on_mount(COMMAND, SEALED, [], BEFORE, beside)
    assert (figures["postmark_share"], figures["postmark_runs"]) == (0.25, 2)
    assert effect_on_mount(COMMAND, SEALED, [], BEFORE, [Span(100, 181)])["postmark_share"] is None


@pytest.mark.full
def test_an_error_of_the_probe_ends_the_run(tmp_path):
    def watch(probe):
        for _ in range(6000):
            probe.check()
            time.sleep(0.01)

    with LatencyProbe(tmp_path / "probe") as probe:
        (tmp_path / "probe").unlink()
        with pytest.raises(LocalError, match="got an error: No such file"):
            watch(probe)
