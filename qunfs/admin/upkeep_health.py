"""This module words what ``qunfs status`` says of gc and scrub."""

import math
import shlex
import time
from collections.abc import Iterator, Mapping

from qunfs.cluster import Cluster
from qunfs.upkeep.schedule import JOBS, Record, period_s


def jobs_on(loaded: Cluster) -> list[str]:
    """Return the jobs that are turned on."""
    return [job for job in JOBS if math.isfinite(period_s(loaded, job))]


def complaints(loaded: Cluster, records: Mapping[str, Record], up_s: float = math.inf) -> Iterator[str]:
    """Yield cause and remedy for each job that fails or is late.  The cluster has been running for ``up_s`` seconds."""
    where = shlex.quote(str(loaded.directory))
    for job, record in records.items():
        every_s = period_s(loaded, job)
        has_had_time = up_s > min(every_s, 3600) + 3 * record.took_s
        if record.failures:
            yield f"{job} failed: {record.trouble}; it is tried again, or run: qunfs contents {job} {where}"
        elif has_had_time and time.time() > record.late(every_s):
            is_running = record.runner and time.time() < record.due(every_s)
            remedy = f"{record.runner} is still at it" if is_running else f"see its log, or start: qunfs upkeep {where}"
            yield f"no {job} has ended since {date(record.since)}; {remedy}"


def date(seconds: int) -> str:
    """Format a time as local time.  One in the future is shown as now."""
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(min(seconds, time.time())))
