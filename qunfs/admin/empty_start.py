"""Every entry point asks here whether a server may start without its data, give that up, or be replaced.

Such a server is rebuilt from a quorum of the others, and counts as faulty until then.  If too many start empty, none of
them can be rebuilt, and the data that they had is not accepted any more, even if its disk was only not mounted.
"""

import shlex
import time
from collections.abc import Sequence
from typing import Final

from qunfs.admin.asking_as_server import status_of_others
from qunfs.admin.cluster_status import ClusterStatus
from qunfs.base.words import named
from qunfs.cluster import Cluster
from qunfs.cluster.model import is_loopback
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of
from qunfs.scan.replica_status import Stage

BEGIN_SECONDS_MAX: Final = 5.0
"""Replicas that have just started may take so long to hear from each other."""


def has_data(loaded: Cluster, server: int) -> bool:
    """Return whether a server of this machine has stored anything."""
    return (loaded.data_directory(server) / "data.mdb").exists()


def require_may_start_empty(loaded: Cluster, empty: Sequence[int]) -> list[int]:
    """Return which of these empty servers have had data.  Raises LocalError if too many others are rebuilding.

    A server that no others remember is new, and starts at once.  So a whole cluster can start machine by machine.
    """
    until = time.monotonic() + BEGIN_SECONDS_MAX
    while True:
        try:
            status = status_of_others(loaded, empty[0])
        except LocalError:  # it cannot start with these keys, and will say so itself
            return []
        lost = [server for server in empty if _has_run(status, server)]
        if not lost:
            return []
        if time.monotonic() > until or not status.those(lambda one: one.is_starting):
            require_spare(loaded, lost, [server for server in rebuilding(status) if server not in lost])
            return lost
        time.sleep(0.2)


def require_may_discard(loaded: Cluster, server: int, force: bool) -> None:
    """Raise LocalError if a server may not give up its data.  With ``force`` it may although others are down."""
    _require_redundancy(loaded, server)
    if force:
        require_may_start_empty(loaded, [server])  # or it would be refused when its data is gone already
    else:
        ready = status_of_others(loaded, server).those(lambda one: one.is_ready)
        require_spare(loaded, [server], [one for one in range(loaded.n) if one != server and one not in ready])


def require_may_replace(loaded: Cluster, server: int, force: bool) -> None:
    """Raises LocalError when too few others may have data, also while they are stopped."""
    from qunfs.admin.asking import cluster_status

    _require_redundancy(loaded, server)
    if force:
        return
    status = cluster_status(loaded)
    empty = [one for one in status.silent() if loaded.is_here(one) and not has_data(loaded, one)]
    if len(empty) == loaded.n:
        if all(is_loopback(one.host) for one in loaded.servers):
            return  # it has never run, so there is nothing to rebuild
        empty = []  # these folders may be what qunfs init has left here of servers that run elsewhere
    ready, others = status.those(lambda one: one.is_ready), [one for one in range(loaded.n) if one != server]
    unsure = [one for one in others if one in empty or (loaded.servers[one].replacement and one not in ready)]
    if not _can_do_without(loaded, [server, *unsure]):
        where = shlex.quote(str(loaded.directory))
        raise LocalError(
            f"a new server {server} could not be rebuilt: {named('server', unsure)} may have no data. After a "
            f"replacement, run: qunfs up {where} && qunfs rebuild {where} --server {unsure[0]}; if more disks are lost "
            "than t, bring the data back"
        )


def require_spare(loaded: Cluster, fresh: Sequence[int], others: Sequence[int]) -> None:
    """Raises LocalError when some servers cannot start empty as long as others are not ready."""
    if _can_do_without(loaded, [*fresh, *others]):
        return
    who, limit = named("server", fresh), f"and the cluster tolerates {loaded.t} without data at a time"
    if others:
        raise LocalError(
            f"{who} cannot start empty now: {named('server', others)} {'is' if len(others) == 1 else 'are'} down, "
            f"starting or rebuilding, {limit}; see: qunfs status {shlex.quote(str(loaded.directory))}"
        )
    raise LocalError(
        f"{who} {'has' if len(fresh) == 1 else 'have'} no data any more, {limit}: bring the data back, if "
        "only a disk is not mounted; else load a dump into a new cluster"
    )


def rebuilding(status: ClusterStatus) -> list[int]:
    """Return the replicas that are rebuilding, or may be about to."""
    return status.those(lambda one: one.stage in (Stage.ANNOUNCING, Stage.REBUILDING))


def _require_redundancy(loaded: Cluster, server: int) -> None:
    if not _can_do_without(loaded, [server]):
        raise LocalError(
            f"server {server} cannot be rebuilt: the cluster has no server to spare (t = 0), so all files would be "
            "lost; move its data, or make a new cluster and load a dump into it"
        )


def _can_do_without(loaded: Cluster, servers: Sequence[int]) -> bool:
    return loaded.quorums.contains_quorum((1 << loaded.n) - 1 & ~mask_of(servers))


def _has_run(status: ClusterStatus, server: int) -> bool:
    """Return whether more replicas know of an earlier start of a server than can lie."""
    tellers = mask_of(status.those(lambda one: one.has_seen_start(server)))
    return status.cluster.quorums.exceeds_malevolent(tellers & ~(1 << server))
