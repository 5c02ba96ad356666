"""Check whether a running process may switch to a changed cluster.toml."""

from dataclasses import replace

from qunfs.cluster import fork_check
from qunfs.cluster.file import load
from qunfs.cluster.history import follows
from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.protocol.model.errors import LocalError


def successor(cluster: Cluster, may_be_ahead: bool = False) -> Cluster:
    """Reload cluster.toml, check that it may succeed ``cluster``, record it as accepted, and return it.

    Raises LocalError if the file is older or a fork, or changes a setting on which all running processes must agree.
    The result describes the same set of servers as ``cluster``, unless a resize has retired those.

    A client ``may_be_ahead`` of the file, if it has adopted a version that it could not install.  It then keeps that.
    """
    new = fork_check.checked(load(cluster.directory)).with_set(cluster.server_set)
    if may_be_ahead and new.identity == cluster.identity and new.version < cluster.version and follows(cluster, new):
        return replace(cluster, stamp=new.stamp)
    require_successor(new, cluster)
    fork_check.remember(new)
    return new


def require_successor(new: Cluster, cluster: Cluster) -> None:
    """Raise LocalError unless a process that runs with ``cluster`` may switch to ``new``."""
    path = new.directory / FILE_NAME
    if new.identity != cluster.identity:
        raise LocalError(f"{path}: belongs to another cluster; restore the file")
    if new.genesis != cluster.genesis or (new.server_set == cluster.server_set and new.quorums != cluster.quorums):
        raise LocalError(
            f"{path}: the number of servers, the quorum settings (b, t, levels) and the root directory's genesis "
            "cannot change; restore the file, and to tolerate more or fewer faults see: qunfs resize --help"
        )
    require_same_key(new, cluster)
    fork_check.require_follows(new, cluster)


def require_same_key(new: Cluster, old: Cluster) -> None:
    """Raise LocalError if the new file turns off replicated contents or changes their key."""
    path = new.directory / FILE_NAME
    if old.replicates_contents and new.key_fingerprint != old.key_fingerprint:
        raise LocalError(f"{path}: replicated contents cannot be turned off or get another key; restore the file")


def renewed_servers(old: Cluster, new: Cluster) -> list[int]:
    """Return the indexes of the servers whose keys differ between two versions of cluster.toml."""
    return [
        one.index
        for one, other in zip(old.servers, new.servers, strict=True)
        if (one.certificate_der, one.mac_public) != (other.certificate_der, other.mac_public)
    ]
