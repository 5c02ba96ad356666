"""This module tells which replicas have full disks, and what that means."""

from qunfs.admin.cluster_status import ClusterStatus
from qunfs.base.words import named
from qunfs.protocol.model.quorum import mask_of


def are_too_full(status: ClusterStatus) -> bool:
    """Return whether some disks are full, and the other replicas are no quorum."""
    free = status.those(lambda one: not one.is_full)
    return len(free) < len(status.replicas) and status.cluster.quorums.lacking(mask_of(free)) > 0


def full_disks(status: ClusterStatus) -> list[str]:
    """Return a line if any replica has a full disk."""
    full = status.those(lambda one: one.is_full)
    means = f"the others go on without {'them' if len(full) > 1 else 'it'}"
    if are_too_full(status):
        means = "nothing can be created until there is free space; removing still works"
    return [f"no free space on the disk of {named('replica', full)}: {means}"] if full else []
