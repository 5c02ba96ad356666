"""What a running process may take over of a cluster.toml that has changed."""

from qunfs.cluster.file import load, stamp_of
from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.protocol.model.errors import LocalError


def has_changed(cluster: Cluster) -> bool:
    """Whether cluster.toml is not the file any more that the cluster was read from; one that is gone is no other."""
    try:
        return cluster.stamp is not None and stamp_of((cluster.directory / FILE_NAME).stat()) != cluster.stamp
    except OSError:
        return False


def successor(cluster: Cluster) -> Cluster:
    """The cluster by the file as it is now.

    Raises LocalError when it is older, or differs in what all who take part must agree on as long as any of them runs.
    """
    new = load(cluster.directory)
    path = new.directory / FILE_NAME
    if new.identity != cluster.identity:
        raise LocalError(f"{path}: is that of another cluster; restore the file")
    if new.version < cluster.version:
        raise LocalError(
            f"{path}: version {new.version} is older than version {cluster.version}, which is in use; "
            "bring the newest one here"
        )
    if (new.quorums, new.genesis) != (cluster.quorums, cluster.genesis):
        raise LocalError(f"{path}: the number of servers, b, t, levels and genesis cannot change; restore the file")
    if cluster.replicates_contents and new.key_fingerprint != cluster.key_fingerprint:
        raise LocalError(f"{path}: replicated contents cannot be turned off or get another key; restore the file")
    return new


def renewed_servers(old: Cluster, new: Cluster) -> list[int]:
    """The servers that have other keys by now."""
    return [
        one.index
        for one, other in zip(old.servers, new.servers, strict=True)
        if (one.certificate_der, one.mac_public) != (other.certificate_der, other.mac_public)
    ]
