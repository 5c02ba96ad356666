"""Check in advance whether a server without its data could be rebuilt.

A replica protects itself: it waits until the others can rebuild it (:mod:`qunfs.protocol.replica.startup`).  This check
lets commands fail at once instead, before they have created or set aside anything.  Unlike the check before stopping a
server (:mod:`qunfs.admin.health.stop_safety`), it must let a new cluster start.
"""

import time
from collections.abc import Sequence
from typing import Final

from qunfs.admin.health.direct_queries import status_of_others
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.base.formatting import named, quoted
from qunfs.cluster import Cluster
from qunfs.maintenance.scan.replica_status import StartupStage
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of

STARTUP_SECONDS_MAX: Final = 5.0
"""Maximum time to wait for newly started replicas to hear from each other."""


def require_may_start_empty(cluster: Cluster, empty: Sequence[int]) -> list[int]:
    """Return the servers in ``empty`` that have lost data.  Raises LocalError if too many others are rebuilding.

    A server that the others do not remember is new, and starts at once.  So a new cluster can start machine by machine.
    """
    until = time.monotonic() + STARTUP_SECONDS_MAX
    while True:
        try:
            status = status_of_others(cluster, empty[0])
        except LocalError:  # The server cannot start with these keys, and will report that itself.
            return []
        # Normally b+1 replicas must remember a server's earlier start.  One is enough if it is on this machine, because
        # the replicas that could confirm its report may all be empty.
        local = [replica for server, replica in status.replicas.items() if cluster.is_here(server)]
        lost = [
            server
            for server in empty
            if status.has_run(server) or any(replica.has_seen_start(server) for replica in local)
        ]
        if not lost:
            return []
        if time.monotonic() > until or not status.those(lambda one: one.is_starting):
            require_spare(cluster, lost, sorted(set(rebuilding(status)) - set(lost)))
            return lost
        time.sleep(0.2)


def require_spare(cluster: Cluster, fresh: Sequence[int], others: Sequence[int]) -> None:
    """Raise LocalError if no quorum remains when ``fresh`` servers start without data and ``others`` are not ready."""
    if _can_do_without(cluster, [*fresh, *others]):
        return
    who = named("server", fresh)
    limit = f"and the cluster tolerates {cluster.t} without data at a time"
    if others:
        raise LocalError(
            f"{who} cannot start empty now: {named('server', others)} {'is' if len(others) == 1 else 'are'} down, "
            f"starting or rebuilding, {limit}; see: qunfs status {quoted(cluster.directory)}"
        )
    raise LocalError(
        f"{who} {'has' if len(fresh) == 1 else 'have'} no data any more, {limit}: bring the data back if "
        "a disk is merely not mounted; otherwise save the rest with: qunfs down DIR && qunfs dump DIR FILE --salvage"
    )


def rebuilding(status: ClusterStatus) -> list[int]:
    """Return the replicas that are rebuilding, or may be about to."""
    return status.those(lambda one: one.lacks_data or one.stage in (StartupStage.ANNOUNCING, StartupStage.REBUILDING))


def require_redundancy(cluster: Cluster, server: int) -> None:
    """Raise LocalError if the cluster could never rebuild a server."""
    if not _can_do_without(cluster, [server]):
        raise LocalError(
            f"server {server} cannot be rebuilt: the cluster has no server to spare (t = 0), so all files would be "
            "lost; move its data, or make a new cluster and load a dump into it"
        )


def _can_do_without(cluster: Cluster, servers: Sequence[int]) -> bool:
    return cluster.quorums.contains_quorum((1 << cluster.n) - 1 & ~mask_of(servers))
