"""What a running process may take over of a cluster.toml that has changed."""

from qunfs.cluster import taken
from qunfs.cluster.file import has_changed as has_changed
from qunfs.cluster.file import load
from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.protocol.model.errors import LocalError


def successor(cluster: Cluster) -> Cluster:
    """The cluster by the file as it is now.

    Raises LocalError when it is older or a fork, or differs in what all who take part must agree on as long as any of
    them runs.  It has the same set of servers, unless a resize has left that.
    """
    new = taken.checked(load(cluster.directory)).with_set(cluster.server_set)
    path = new.directory / FILE_NAME
    if new.identity != cluster.identity:
        raise LocalError(f"{path}: is that of another cluster; restore the file")
    if new.genesis != cluster.genesis or (new.server_set == cluster.server_set and new.quorums != cluster.quorums):
        raise LocalError(
            f"{path}: the number of servers, b, t, levels and genesis cannot change; restore the file, "
            "and for another fault level see: qunfs resize --help"
        )
    require_same_key(new, cluster)
    taken.require_follows(new, cluster)
    taken.remember(new)
    return new


def require_same_key(new: Cluster, old: Cluster) -> None:
    """Raises LocalError when replicated contents could not be read by the new file."""
    path = new.directory / FILE_NAME
    if old.replicates_contents and new.key_fingerprint != old.key_fingerprint:
        raise LocalError(f"{path}: replicated contents cannot be turned off or get another key; restore the file")


def renewed_servers(old: Cluster, new: Cluster) -> list[int]:
    """The servers that have other keys by now."""
    return [
        one.index
        for one, other in zip(old.servers, new.servers, strict=True)
        if (one.certificate_der, one.mac_public) != (other.certificate_der, other.mac_public)
    ]
