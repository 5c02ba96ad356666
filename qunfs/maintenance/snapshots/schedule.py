"""Decide when a scheduled snapshot is due, and when one was missed.  Periods count from the Unix epoch.

Upkeep goes by the snapshots that its own client has taken, so no other client can postpone one.
"""

import math
from collections.abc import Sequence
from typing import Final

from qunfs.cluster import Cluster
from qunfs.maintenance.snapshots.catalog import CatalogEntry, Snapshot
from qunfs.maintenance.upkeep import schedule as upkeep

JOB: Final = "snapshot"
_MISSED_PERIODS: Final = 3
_FIRST_WITHIN_S: Final = 3600.0
_EXPIRING_S: Final = 2 * 86400.0


def period_s(cluster: Cluster) -> float:
    """Return the shortest interval in the snapshot schedule, or infinity if there is no schedule."""
    rules = cluster.snapshots.schedule if cluster.replicates_contents else ()
    return min((rule.every_s for rule in rules), default=math.inf)


def period_of(cluster: Cluster, job: str) -> float:
    """Return the interval in seconds between runs of an upkeep job, including the snapshot job."""
    return period_s(cluster) if job == JOB else upkeep.period_s(cluster, job)


def due_keep_s(cluster: Cluster, own: Sequence[Snapshot], now: float) -> float:
    """Return the retention time for a snapshot taken now, or 0 if none is due.

    Only this client's ``own`` snapshots count, or another client could suppress the schedule with forged ones.  Their
    times come from their header blocks, because a lying server can shift the listed time of a snapshot that few servers
    list.  A dump's snapshot does not count either, since it does not become ``latest``.
    """
    own = [one for one in own if not one.head.for_dump]

    def is_served(every_s: float, keep_s: float) -> bool:
        return any(one.head.keep_s >= keep_s and one.claimed_ns / 1e9 // every_s == now // every_s for one in own)

    keep_max_s = cluster.times.keep_max_s
    rules = [(rule.every_s, min(rule.keep_s, keep_max_s)) for rule in cluster.snapshots.schedule]
    return max((keep_s for every_s, keep_s in rules if not is_served(every_s, keep_s)), default=0.0)


def changed_at(cluster: Cluster) -> float:
    """Return the modification time of the local cluster.toml.  The schedule has applied at least since then."""
    return 0.0 if cluster.stamp is None else cluster.stamp[-1] / 1e9


def is_last_expiring(cluster: Cluster, last: CatalogEntry, newest_s: float, now: float) -> bool:
    """Return whether ``last``, the snapshot that is kept longest, expires soon and no schedule is replacing it.

    Soon means within two days, and within the last third of its lifetime.
    """
    every_s = period_s(cluster)
    if math.isfinite(every_s) and now < newest_s + every_s:
        return False
    lifetime_s = abs(last.until_ns - last.at_ns) / 1e9
    return last.until_ns / 1e9 - now < min(_EXPIRING_S, lifetime_s / 3)


def is_missed(cluster: Cluster, newest_s: float, now: float, up_s: float) -> bool:
    """Return whether three periods have passed without a snapshot, although upkeep has had time to take one.

    ``newest_s`` is the time of the newest snapshot.  Both ``up_s``, an uptime, and the age of the schedule must have
    been long enough for a first snapshot.
    """
    within_s = _MISSED_PERIODS * period_s(cluster)
    return now > newest_s + within_s and min(up_s, abs(now - changed_at(cluster))) > min(within_s, _FIRST_WITHIN_S)
