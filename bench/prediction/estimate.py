"""Turn independent repeats with simulated clocks into an interval, or into the reason why there is none.

The prediction is somewhat too low for high levels: servers that take turns on a core have cold caches, and leases
expire in real time.  Any other program on the client's core slows the job too, even while its clock stands.  On the
other hand, a server's clock counts the syncs of its logs, but not the rarer ones inside LMDB and SQLite.
"""

import math
import os
from collections.abc import Sequence
from statistics import fmean, stdev
from typing import Final, NamedTuple

from qunfs.bench.rows import COMMAND, Figures, Kind, Row

REPEATS: Final = 5
METHOD_ERROR: Final = 0.15
"""The least relative error, because all repeats share the method's own.  scripts/check-prediction allows this much."""
_DEVIATIONS: Final = 4.604 * math.sqrt(1 + 1 / REPEATS)
"""The error in standard deviations: Student's t for 99% and four degrees of freedom, widened to hold a further repeat.

An interval for the mean alone would be too narrow.  The repeats follow each other closely, so whatever changes slowly
on the machine affects them alike, and does not average out.
"""
_ERROR_MAX: Final = 1 / 3
"""The largest relative error at which the repeats still count as agreeing."""
_FOREIGN_MAX: Final = 0.2
"""The largest share of the processors that other programs may use during a repeat."""
_CORES_MAX: Final = 1.3
"""The number of cores that a command may keep busy in a plain directory, and still count as using one."""


class Repeat(NamedTuple):
    """What one repeat has found: a cell's share of the first level's speed, and the medians of both."""

    share: float
    figures: Figures
    first: Figures


class Estimate(NamedTuple):
    """A predicted share of the first level's speed.  Another prediction is expected within ``error`` of it."""

    share: float
    error: float
    first_per_s: float


def why_not(measured: Sequence[Row]) -> str:
    """Return why it is pointless to predict the job of some rows, or else ""."""
    runs = [row for row in measured if row.cell.b is not None and not row.is_slice and not row.part]
    if len(os.sched_getaffinity(0)) < 2:
        return "it needs two cores"
    if any(row.cell.mounts > 1 for row in runs):
        return "it needs a job with a single mount"
    if any(row.case.workload == COMMAND for row in runs) and all(r.cell.kind is not Kind.DIRECTORY for r in measured):
        return "the command fails in a plain directory"
    if any(row.figures.metric for row in runs):
        return "the command's own figure is in real time"
    return "other programs disturbed most of the measured runs" if are_disturbed(runs) else ""


def are_disturbed(runs: Sequence[Row]) -> bool:
    """Return whether other programs disturbed most runs, and so would spoil a prediction too."""
    return 2 * sum(row.figures.disturbed for row in runs) > len(runs)


def estimate(repeats: Sequence[Repeat], plain: Figures | None, *, is_first: bool) -> Estimate | str:
    """Return a cell's prediction, or why it is withheld.  ``plain`` is a user's command in a plain directory."""
    if len(repeats) != REPEATS:
        return f"only {len(repeats)} of its {REPEATS} repeats have a result"
    sides = [figures for repeat in repeats for figures in (repeat.figures, repeat.first)]
    if any((figures.foreign_cpu or 0) > _FOREIGN_MAX for figures in sides):
        return "other programs disturbed its runs"
    if plain and (doubt := next(filter(None, (_doubt_about(plain, figures) for figures in sides)), "")):
        return doubt
    shares = [repeat.share for repeat in repeats]
    share = fmean(shares)
    error = max(_DEVIATIONS * stdev(shares), 0 if is_first else METHOD_ERROR * share)
    if error > _ERROR_MAX * share:
        return "its repeats disagree; make the job longer, or raise --repeat"
    return Estimate(share, error, fmean(repeat.first.ops_per_s or 0 for repeat in repeats))


def _doubt_about(plain: Figures, clocked: Figures) -> str:
    """Return why the clocks do not fit a command, judging by its runs in a plain directory, or else ""."""
    plain_s = plain.seconds or 0
    cpu_s = (plain.client_cpu_us_per_op or 0) / 1e6
    seconds = clocked.seconds or 0
    if cpu_s > max(_CORES_MAX * plain_s, seconds / 2):
        return "the command keeps several cores busy, and the predicted client has one"
    # Real time passes while the client's clock is stopped.  If the command sleeps, or waits for anything but the mount,
    # part of that wait is therefore missing from the predicted time.
    hidden_wait_s = min(plain_s - cpu_s, clocked.paused_s or 0)
    beats_plain_directory = seconds < (1 - METHOD_ERROR) * plain_s
    if hidden_wait_s > METHOD_ERROR * seconds or beats_plain_directory:
        return "the command sleeps, waits for something else, or runs for a fixed time"
    return ""
