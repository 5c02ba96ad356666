"""Predict what share of its speed a job keeps with a machine for each server, and add that to the measured records.

The job runs again, on new clusters with :mod:`qunfs.bench.clocks`.  Those runs are called *clocked*.  Where the clocks
do not fit a job, or its clocked runs are too noisy, a record gets the reason in ``not_predicted`` instead of a share.

The prediction is somewhat too low for high levels: servers that take turns on a core have cold caches, and leases
expire in real time.  Any other program on the client's core slows the job too, even while its clock stands.  On the
other hand, a server's clock counts the syncs of its logs, but not the rarer ones inside LMDB and SQLite.

A command that spends much of its time waiting gets no prediction.  Its waits would pass while the clock stands, and so
be cut short.
"""

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from statistics import median
from typing import Final

from qunfs.bench.clocks import Machines, on_cores
from qunfs.bench.harness.result_format import HEALTHY, Figures, fault_of, significant
from qunfs.bench.harness.rounds import Ratio, ratio_of
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.levels import interleaved_comparison
from qunfs.bench.levels.faults import FaultInjector, copy_of
from qunfs.bench.levels.user_command import UserCommand
from qunfs.bench.system import System
from qunfs.protocol.model.errors import LocalError

METHOD_ERROR: Final = 0.15
"""The relative error that :mod:`prediction_check` allows."""
_SPREAD_MAX: Final = 0.3
"""The largest relative spread between the rounds at which a prediction is still given."""
_FOREIGN_MAX: Final = 0.2
"""The largest share of the processors that other programs may use during the clocked runs."""
_CORES_MAX: Final = 1.3
"""The number of cores that a command may keep busy in a plain directory, and still count as using one."""
_SETTINGS: Final = ("variant", "durability", "contents", "delay_ms")


def why_not(job: UserCommand | None, mounts: int) -> str:
    """Return why a job can have no prediction, or else ""."""
    if len(os.sched_getaffinity(0)) < 2:
        return "it needs two cores"
    if mounts > 1:
        return "it needs a job with a single mount"
    if job and not job.plain_runs:
        return "the command fails in a plain directory"
    if job and job.metric:
        return "the command's own figure is in real time"
    return ""


def are_disturbed(records: Sequence[Figures]) -> bool:
    """Return whether other programs disturbed most runs, and so would spoil a prediction too."""
    marks = [bool(run.get("disturbed")) for record in records for run in record.get("runs", ())]
    return 2 * sum(marks) > len(marks)


def predict(records: Sequence[Figures], run: Callable[[Machines], None], job: UserCommand | None = None) -> None:
    """Call ``run`` to add the prediction to the measured ``records``.

    If that is pointless or fails, they get the reason instead.
    """
    reason = why_not(job, max(record.get("mounts", 1) for record in records))
    if not reason and are_disturbed(records):
        reason = "other programs disturbed most of the measured runs"
    if not reason:
        try:
            # Servers start only between a command's runs, so they may use the client's core for that.
            machines = Machines()
            with on_cores(machines.servers | {machines.client} if job else machines.servers):
                run(machines)
            return
        except (LocalError, OSError) as error:
            reason = f"its run failed: {error}"
    for record in records:
        record |= dict.fromkeys(("predicted_ops_per_s", "predicted_share", "predicted_error")) | {
            "not_predicted": reason
        }


@contextlib.contextmanager
def clocked_copies(machines: Machines, systems: Sequence[System], step: OnProgress) -> Iterator[list[FaultInjector]]:
    """Run a cluster with clocks for each of these temporary clusters, which may have been removed."""
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(copy_of(replace(system, clocks=machines.clocks(system.delay_ms)), step))
            for system in systems
        ]


def add_from_runs(
    records: Sequence[Figures], clocked: Sequence[Figures], doubt: Callable[[Figures], str] = lambda _: ""
) -> None:
    """Give each record the prediction of the clocked record of the same configuration.  The lowest level is first.

    ``doubt`` returns the reason why a clocked record cannot be trusted, if any.
    """
    firsts: dict[object, Figures] = {}
    for record in clocked:
        first = firsts.setdefault(tuple(map(record.get, _SETTINGS)), record)
        speeds = [[run["ops_per_s"] for run in side["runs"]] for side in (record, first)]
        foreign = max(record["foreign_cpu"], first["foreign_cpu"])
        for measured in records:
            if all(measured.get(name) == record.get(name) for name in ("b", "t", "fault", *_SETTINGS)):
                measured |= _fields(ratio_of(*speeds), first["ops_per_s"], foreign, doubt(first) or doubt(record))


def add_from_turns(
    records: Sequence[Figures],
    levels: Sequence[FaultInjector],
    faults: Sequence[str],
    files: int,
    seconds: float,
    step: OnProgress,
) -> None:
    """Replay PostMark on clocked clusters in time slices for about ``seconds``, and give its records the result."""
    turns = interleaved_comparison.compare_under(faults, levels, (), files, seconds, step)
    for fault, part in {HEALTHY: turns, **turns["faults"]}.items():
        for series in (series for series in part["series"] if series["fault"] == fault):
            low, high = series["spread"]
            share = Ratio(series["share"], low, high, part["rounds"])
            for record in records:
                if (record["b"], record["t"], fault_of(record)) == (series["b"], series["t"], fault):
                    record |= _fields(share, median(turns["series"][0]["values"]), part["foreign_cpu"], "")


def _fields(share: Ratio, first_per_s: float, foreign: float, doubt: str) -> Figures:
    """Return a record's prediction fields.  ``foreign`` is the share of the processors that other programs used."""
    if foreign > _FOREIGN_MAX:
        doubt = "other programs disturbed its runs"
    elif share.deviation > _SPREAD_MAX:
        doubt = doubt or "its runs differ too much; make the job longer"
    is_first = share.low == share.high == 1
    error = 0 if is_first else share.value * max(METHOD_ERROR, share.deviation)
    return {
        "predicted_ops_per_s": significant(share.value * first_per_s),
        "predicted_share": None if doubt else significant(share.value),
        "predicted_error": None if doubt else significant(error),
        "not_predicted": doubt or None,
    }


def doubt_about(job: UserCommand, clocked: Figures) -> str:
    """Return why the clocks do not fit a command, judging by its runs in a plain directory, or else ""."""
    plain_s, cpu_s = map(median, zip(*job.plain_runs, strict=True))
    seconds = clocked["seconds"]
    if cpu_s > max(_CORES_MAX * plain_s, seconds / 2):
        return "the command keeps several cores busy, and the predicted client has one"
    # Real time passes while the client's clock is stopped.  If the command sleeps, or waits for anything but the mount,
    # part of that wait is therefore missing from the predicted time.
    hidden_wait_s = min(plain_s - cpu_s, clocked["paused_s"])
    beats_plain_directory = seconds < (1 - METHOD_ERROR) * plain_s
    if hidden_wait_s > METHOD_ERROR * seconds or beats_plain_directory:
        return "the command sleeps, waits for something else, or runs for a fixed time"
    return ""
