"""Apply changes of servers, clients or keys to a running cluster: the checks beforehand, and the order of reloads.

A server whose keys change is unreachable until it and its peers use the same cluster.toml.  So clients reload first,
and work without that server.  The other replicas follow, and that server comes last, when all peers know its new keys.
"""

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from qunfs.admin.health import stop_safety
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.health.replicas import ClusterStatus, forked, newest
from qunfs.admin.health.status_queries import cluster_status
from qunfs.admin.servers import running_here
from qunfs.base.formatting import named, quoted
from qunfs.cluster import Cluster, fork_check, load
from qunfs.host import mounts, processes, reloading, systemd_units
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.errors import LocalError

MOUNTS_SECONDS_MAX: Final = 15.0


def reload_replicas(
    cluster: Cluster, pause_s: float, show: Callable[[str], None], *, together: bool = False
) -> list[int]:
    """Make this machine's running replicas reload cluster.toml one at a time, and return their indexes.

    The replica with the newest keys comes last.  If no keys have changed, they may all reload ``together``.  Raises a
    LocalError that names the replicas that did not reload.
    """
    running = sorted(running_here(cluster), key=lambda server: _keys_mtime(cluster, server))
    refused: list[str] = []
    ordered = {}
    for server in running if together else ():
        try:
            ordered[server] = reloading.order(cluster, server)
        except LocalError as error:
            refused.append(str(error))
    for place, server in enumerate(ordered if together else running):
        show(f"{place} of {len(running)} replicas have reloaded it")
        try:
            reply = ordered[server]() if together else reloading.reload(cluster, server)
        except LocalError as error:
            refused.append(str(error))
            continue
        if reply is not None and reply.refused:
            refused.append(f"server {server} still uses version {reply.version}: {reply.refused}")
        time.sleep(pause_s)
    if refused:
        raise LocalError("; ".join(refused))
    return running


def stop_removed(cluster: Cluster, earlier: Sequence[Cluster]) -> None:
    """Stop this machine's replicas that a resize has retired, or whose new keys are on another machine.

    ``earlier`` has the versions of cluster.toml that ``cluster`` replaces.
    """
    earlier_sets = {servers.server_set: servers for version in earlier for servers in version.sets()}
    for old in earlier_sets.values():
        # with_set() ignores the number of a server set that the cluster no longer has.
        if cluster.with_set(old.server_set).server_set != old.server_set:
            processes.stop(old, running_here(old))
    for servers_now in cluster.sets():
        if replaced := [server for server in running_here(servers_now) if not servers_now.has_keys(server)]:
            systemd_units.stop(servers_now, replaced)


def moved_here(cluster: Cluster, earlier: Sequence[Cluster]) -> list[int]:
    """Return this machine's running replicas whose address has changed, which a reload cannot apply."""
    before = [one for version in earlier for one in version.sets() if one.server_set == cluster.server_set]
    return [
        server
        for server in running_here(cluster)
        if any(old.servers[server].addresses[0] != cluster.servers[server].addresses[0] for old in before)
    ]


def _keys_mtime(cluster: Cluster, server: int) -> float:
    """Return the modification time of a server's certificate, or 0 if it cannot be read."""
    try:
        return cluster.server_tls(server).certificate.stat().st_mtime
    except LocalError, OSError:  # The server will report the problem itself.
        return 0.0


def await_mounts(cluster: Cluster, server: int | None, seconds_min: float) -> list[MountRecord]:
    """Wait until this machine's mounts use the current cluster.toml, and have reached ``server`` if one is given.

    Only mounts report their progress, so wait at least ``seconds_min`` for other clients.  Return the mounts that timed
    out.  They keep working without the servers that they cannot reach.
    """

    def is_behind(record: MountRecord) -> bool:
        return record.file_version < cluster.version or server in record.unreached

    # Removed clients never reload.
    began = time.monotonic()
    names = {client.name for client in cluster.clients}
    while True:
        behind = [record for record in mounts.records(cluster) if record.client in names and is_behind(record)]
        waited = time.monotonic() - began
        if waited >= seconds_min and (not behind or waited > MOUNTS_SECONDS_MAX):
            return behind
        time.sleep(0.1)


def require_newest(directory: Path) -> None:
    """Raise LocalError if replicas use a cluster.toml that this machine lacks, since a change here would fork it.

    Replicas that cannot be queried now will refuse the fork when they receive it.
    """
    cluster = fork_check.checked(load(directory))
    if len(running_here(cluster)) == cluster.n:
        return  # All replicas run here, so the local check above covers them.
    try:
        status = cluster_status(cluster)
    except LocalError:  # This machine has no client's keys.
        return
    require_newest_of(status)


def require_newest_of(status: ClusterStatus) -> None:
    """Check like :func:`require_newest`, using a status that was already fetched."""
    cluster = status.cluster
    latest = newest(status)
    forks = forked(status)
    if latest > cluster.version:
        what = f"is version {cluster.version}, and replicas use version {latest}"
        remedy = f"get their file with: qunfs accept {quoted(cluster.directory)}; then"
    elif status.is_believed(forks):
        what = f"was not made from the file of {named('replica', forks)}"
        remedy = "bring their file here, and"
    else:
        return
    raise LocalError(f"nothing changed: {cluster.directory / 'cluster.toml'} {what}; {remedy} make the change again")


def require_others(cluster: Cluster, server: int, action: stop_safety.Action = stop_safety.Action.ROTATE) -> None:
    """Raise LocalError unless the cluster can spare a server while it gets new keys or is replaced."""
    view = collect_servers(cluster)
    require_newest_of(view.status)
    if view.status.replicas or running_here(cluster):
        stop_safety.require(view, action, server)
    elif action is stop_safety.Action.REPLACE:
        from qunfs.admin.stopped_cluster import require_rebuildable  # It is slow to load.

        require_rebuildable(view, server)
