"""One round of the resize benchmark: load a tree, then resize the cluster while PostMark and a latency probe run.

Only the PostMark runs that end before the old servers are sealed count as running beside the resize.  If none does,
raise ``--files`` or lower ``--transactions``.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import MEASURED, Figures, record
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.system import System, mount
from qunfs.bench.workloads.postmark.background_load import Span, repeated, speed_against
from qunfs.bench.workloads.resize.command import ResizeProcess
from qunfs.bench.workloads.resize.probe import LatencyProbe
from qunfs.bench.workloads.scale.tree_loader import fill
from qunfs.protocol.model.errors import LocalError

_RUNS_BEFORE: Final = 3
"""Number of baseline PostMark runs before the resize.  One additional run before them warms up the mount."""

_ROWS: Final = {
    "copy_s": "the copy, s",
    "pause_s": "the pause on the mount, s",
    "servers_pause_s": "the pause as the command tells it, s",
    "other_wait_s": "longest wait at any other time, s",
    "postmark_share": "PostMark during the copy, against before",
    "postmark_runs": "runs of PostMark within the copy",
    "memory_mib": "command's memory, MiB",
    "processor_ms_per_file": "command's processor for a file, ms",
}


def one_round(system: System, files: int, to: int, transactions: int, step: OnProgress) -> Figures:
    """Fill an empty cluster, resize it to ``b=to`` under load, and return the measurements.  Raises LocalError."""
    fill(system, files, step)
    step("mounting")
    mount(system)
    with LatencyProbe(system.mountpoint / "probe") as probe:
        step("PostMark before the resize")
        before = repeated(system, lambda runs: runs <= _RUNS_BEFORE, probe.check, transactions)[1:]
        step(f"resizing to b={to}")
        with ResizeProcess(system, to, step) as command:

            def watch() -> None:
                probe.check()
                command.is_running()

            beside = repeated(system, lambda _: command.is_running(), watch, transactions)
        step("PostMark on the new servers")
        repeated(system, lambda runs: not runs, probe.check, transactions)
        probe.finish()
    if command.sealed is None:
        raise LocalError("qunfs resize did not report when it sealed the old servers")
    run = command.figures()
    run |= effect_on_mount(Span(command.began, command.ended), command.sealed, probe.waits, before, beside)
    return run | {"processor_ms_per_file": run["processor_s"] * 1000 / files}


def effect_on_mount(
    command: Span, sealed: float, waits: Sequence[Span], before: Sequence[Span], beside: Sequence[Span]
) -> Figures:
    """Compute a resize's effect on the mount from timed operations (``waits``) and PostMark runs before and during it.

    ``sealed`` is the time at which the bulk copy to the new servers ended and the old servers began to refuse clients.
    The pause is the longest wait that ends after that time.  Only PostMark runs that ended by that time count as
    running during the copy.
    """
    waits = [wait for wait in waits if wait.ended > command.began and wait.began < command.ended]
    pause = max((wait for wait in waits if wait.ended > sealed), key=lambda wait: wait.seconds, default=None)
    during = [run for run in beside if run.ended <= sealed]
    return {
        "copy_s": sealed - command.began,
        "pause_s": None if pause is None else pause.seconds,
        "other_wait_s": max((wait.seconds for wait in waits if wait is not pause), default=None),
        "postmark_share": speed_against(during, before) if during else None,
        "postmark_runs": len(during),
    }


def record_of(system: System, files: int, to: int, runs: Sequence[Figures]) -> Figures:
    """Return the benchmark's record, with the medians over all rounds."""
    config = configuration(system, "resize", operation="resize", clients=1, processes=1)
    result = record(dict.fromkeys(MEASURED) | config, runs, size=files, files=files, to_b=to)
    return result | {"resize": [{"what": what, "figure": result[name]} for name, what in _ROWS.items()]}
