"""Check the arguments that all entry points of the API take."""

from qunfs.cluster import Cluster


def as_cluster(given: object) -> Cluster:
    """Return ``given`` if it is a Cluster.  Raise TypeError for anything else, such as a cluster's directory."""
    if not isinstance(given, Cluster):
        raise TypeError(f"{given!r} is not a Cluster: get one with qunfs.load_cluster(directory)")
    return given
