"""This module says when gc and scrub are due, and when they are late.  All machines go by one record of each."""

import math
from typing import Final, NamedTuple

from qunfs.cluster.model import Cluster, is_keeper

JOBS: Final = ("gc", "scrub")
_MINUTE_S: Final = 60.0
_LATE_PERIODS: Final = 3
_HURRIED_S: Final = 30.0


class Record(NamedTuple):
    """This is the record of one job.  Times are seconds since the epoch."""

    since: int
    """The present period began at this time: at the end of the last good run, or when somebody first looked."""
    at: int = 0
    """The record was written at this time."""
    has_run: bool = False
    took_s: int = 0
    failures: int = 0
    """So many runs in a row have failed."""
    trouble: str = ""
    """This says why the last run failed, or what it left undone."""
    runner: str = ""
    """This names the process that is running the job.  It keeps renewing the record meanwhile."""

    def due(self, every_s: float) -> float:
        """Return when the next run is to begin."""
        if self.runner:
            return self.at + _LATE_PERIODS * minute_or(every_s)
        if self.failures:
            return self.at + min(every_s, max(_MINUTE_S, 4 * self.took_s) * 2.0 ** min(self.failures - 1, 32))
        return self.since + every_s

    def hurried(self, every_s: float) -> float:
        """Return the period to use while space is short.

        A shortage may last, so runs take at most a tenth of the time.
        """
        return min(every_s, max(_HURRIED_S, 10 * self.took_s))

    def late(self, every_s: float) -> float:
        """Return the time from which it is a fault that no run has ended well."""
        return self.since + _LATE_PERIODS * (every_s + self.took_s)

    def after(self, began: float, now: float, trouble: str) -> "Record":
        """Return the record after a run has ended."""
        ended, took_s = math.ceil(now), math.ceil(now - began)
        if trouble:
            return self._replace(at=ended, took_s=took_s, failures=self.failures + 1, trouble=trouble, runner="")
        return Record(ended, ended, has_run=True, took_s=took_s)


def period_s(cluster: Cluster, job: str) -> float:
    """Return a job's period.  It is infinite if the job is turned off or has nothing to look after."""
    every_s = cluster.times.gc_every_s if job == "gc" else cluster.times.scrub_every_s
    return every_s if cluster.replicates_contents else math.inf


def minute_or(every_s: float) -> float:
    """Return a minute, or the period if that is shorter."""
    return min(_MINUTE_S, every_s)


def keeper_here(cluster: Cluster, preferred: str | None = None) -> str | None:
    """Return a client that may do the jobs and has its keys on this machine."""
    here = [one.name for one in cluster.clients if is_keeper(one) and cluster.client_directory(one.name).is_dir()]
    return preferred if preferred in here else next(iter(here), None)


def jobs_on(cluster: Cluster) -> list[str]:
    """Return the jobs that are turned on."""
    return [job for job in JOBS if math.isfinite(period_s(cluster, job))]
