"""Compute when gc and scrub are due or overdue.  All machines use one shared record for each job."""

import math
from typing import Final, NamedTuple

from qunfs.base import lookups
from qunfs.cluster.model import Cluster, is_upkeep_client

JOBS: Final = ("gc", "scrub")
UNKNOWN_RUNNER: Final = "?"
"""The ``runner`` of a record that replaces a forged or future-dated one.  Its job is due at once."""
_MINUTE_S: Final = 60.0
_LATE_PERIODS: Final = 3
_HURRIED_S: Final = 30.0
_REPAIR_WAIT_MAX_S: Final = 3600.0


class JobRecord(NamedTuple):
    """The scheduling state of one job.  Times are seconds since the epoch."""

    since: int
    """Time from which the job's interval counts: the end of the last successful run, or else the first check."""
    at: int = 0
    """Time at which the record was written."""
    has_run: bool = False
    took_s: int = 0
    failures: int = 0
    """Number of consecutive failed runs."""
    trouble: str = ""
    """The reason that the last run failed, or the work that it left undone."""
    runner: str = ""
    """Description of the process that is running the job, which keeps renewing the record meanwhile."""

    def due(self, every_s: float) -> float:
        """Return the time at which the next run is due.  Failed runs are retried with exponential backoff."""
        if self.runner == UNKNOWN_RUNNER:
            return 0.0
        if self.runner:
            return self.at + _LATE_PERIODS * minute_or(every_s)
        if self.failures:
            return self.at + min(every_s, max(_MINUTE_S, 4 * self.took_s) * 2.0 ** min(self.failures - 1, 32))
        return self.since + every_s

    def hurried(self, every_s: float) -> float:
        """Return the shorter interval between runs to use while disk space or a quota is exhausted.

        A shortage may persist, so the interval is only shortened until runs take a tenth of the time.
        """
        return min(every_s, max(_HURRIED_S, 10 * self.took_s))

    def until_repair(self, every_s: float) -> float:
        """Return the interval to use for scrubs while a loss awaits repair.

        The wait should count from the end of the last run.  But :meth:`due` counts from ``since``, which a quick scrub
        does not advance, so the time between the two is added.  The wait is at most an hour, because the last run may
        have been a long full scrub.
        """
        wait_s = min(self.hurried(every_s), _REPAIR_WAIT_MAX_S)
        return wait_s if self.failures else min(every_s, max(0, self.at - self.since) + wait_s)

    def is_full_due(self, every_s: float, now: float) -> bool:
        """Return whether a scrub that begins now must be a full one.  A record without a time is missing or forged."""
        # Quick runs that keep failing would extend the backoff for ever, so the first run of each period is full.
        if self.failures and (now - self.since) // every_s > max(0, self.at - self.took_s - self.since) // every_s:
            return True
        is_unknown = not self.at or self.runner == UNKNOWN_RUNNER
        return self.due(every_s) <= now and (self.since + every_s <= now or is_unknown)

    def late(self, every_s: float) -> float:
        """Return the time after which the lack of a successful run counts as a fault."""
        return self.since + _LATE_PERIODS * (every_s + self.took_s)

    def after(self, began: float, now: float, trouble: str) -> JobRecord:
        """Return the record as updated for a finished run.  ``trouble`` is empty if the run succeeded."""
        ended = math.ceil(now)
        took_s = max(0, math.ceil(now - began))
        if trouble:
            return self._replace(at=ended, took_s=took_s, failures=self.failures + 1, trouble=trouble, runner="")
        return JobRecord(ended, ended, has_run=True, took_s=took_s)


def period_s(cluster: Cluster, job: str) -> float:
    """Return a job's period in seconds, which is infinite if the job is disabled or contents are local."""
    every_s = cluster.times.gc_every_s if job == "gc" else cluster.times.scrub_every_s
    return every_s if cluster.replicates_contents else math.inf


def minute_or(every_s: float) -> float:
    """Return 60 seconds, or ``every_s`` if that is shorter."""
    return min(_MINUTE_S, every_s)


def upkeep_client_here(cluster: Cluster, preferred: str | None = None) -> str | None:
    """Return the name of a client that may run gc and scrub and has its keys on this machine, or None."""
    here = [
        one.name
        for one in cluster.clients
        if is_upkeep_client(one) and lookups.is_dir(cluster.client_directory(one.name))
    ]
    return preferred if preferred in here else next(iter(here), None)


def jobs_on(cluster: Cluster) -> list[str]:
    """Return the names of the enabled jobs."""
    return [job for job in JOBS if math.isfinite(period_s(cluster, job))]
