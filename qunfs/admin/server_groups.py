"""Keep a new cluster from starting with both ``levels`` and replicated contents, and let an existing one run.

``levels`` in cluster.toml arranges the servers in groups, but the copies of a block are placed without regard to them.
"""

from contextlib import suppress

from qunfs.base import lookups
from qunfs.cluster import Cluster
from qunfs.cluster.replication_setup import GROUPS_IGNORED, has_groups, require_no_groups
from qunfs.protocol.model.errors import LocalError


def check_groups(cluster: Cluster, server: int) -> str | None:
    """Check a cluster that has both ``levels`` and replicated contents.  For any other cluster, return None.

    Raise LocalError if the cluster has never run, and otherwise return a warning.
    """
    if not (cluster.replicates_contents and has_groups(cluster.quorums)):
        return None
    if not _has_run(cluster, server):
        require_no_groups(cluster.quorums)
    return f"warning: {GROUPS_IGNORED}; only the loss of any {cluster.t} servers is safe"


def _has_run(cluster: Cluster, server: int) -> bool:
    """Return whether the cluster has ever run.  This check stops all servers of a new one, so any reply proves it."""
    # Import late, because these would slow the start of every replica.
    from qunfs.admin.health.direct_queries import status_of_others
    from qunfs.admin.health.replicas import has_data

    if cluster.server_set > 1:
        return True
    if any(has_data(cluster, one) or lookups.exists(cluster.blocks_marker(one)) for one in range(cluster.n)):
        return True
    with suppress(LocalError):  # The server cannot start with these keys, and will report that itself.
        return bool(status_of_others(cluster, server).replicas)
    return True
