"""This module tells who uses an older cluster.toml than others, and who cannot reach a server because of that.

Replicas and mounts say which version they have.  Of clients on other machines only the replicas know something.  A
client that is connected to some and not to others lacks the others' new keys, or cannot reach them for another reason.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from qunfs.admin.asking import cluster_status
from qunfs.admin.cluster_status import ClusterStatus
from qunfs.base.words import named
from qunfs.cluster import Cluster
from qunfs.cluster.history import link_of
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.quorum import completing, mask_of, servers_of


@dataclass(frozen=True, slots=True)
class Older:
    """This names somebody who is to get the newest file.  ``version`` is None if nobody knows which one it has."""

    who: str
    version: int | None
    text: str


def newest(status: ClusterStatus) -> int:
    """Return the newest version that certainly exists: this machine's, or one that more replicas have than can lie."""
    told = {server: one.file_version for server, one in status.replicas.items() if one.file_version}
    teller = completing(status.cluster.quorums.exceeds_malevolent, sorted(told, key=told.__getitem__, reverse=True))
    return max(status.cluster.version, 0 if teller is None else told[teller])


def forked(status: ClusterStatus) -> list[int]:
    """Return the replicas whose file differs from the one with the same version in this machine's history."""
    known = {*status.cluster.history, link_of(status.cluster)}
    versions = {version for version, _ in known}
    return status.those(
        lambda one: one.file_version in versions and one.file_hash and (one.file_version, one.file_hash) not in known
    )


def older(status: ClusterStatus, records: Sequence[MountRecord]) -> list[Older]:
    """Return the machine, replicas, mounts and clients that need the newest file."""
    loaded, latest, forks, found = status.cluster, newest(status), forked(status), []
    if loaded.version < latest:
        found.append(Older("this machine", loaded.version, f"{loaded.directory} has version {loaded.version}"))
    for server, one in status.replicas.items():
        version = one.file_version
        if server in forks:
            text = f"replica {server} has another version {version}, a fork: first compare with qunfs client list"
            found.append(Older(f"replica {server}", version, text))
        elif version is not None and version < latest:
            found.append(Older(f"replica {server}", version, f"replica {server} uses version {version}"))
    names = {client.name for client in loaded.clients}
    for record in records:
        if record.file_version < latest and record.client in names:  # others were removed, and never use it
            text = f"{record.mountpoint} uses version {record.file_version}"
            found.append(Older(record.mountpoint, record.file_version, text))
    for client, missed in cut_off(status):
        text = (
            f"client {client} does not reach {named('replica', servers_of(missed))}, as if its cluster.toml were older"
        )
        found.append(Older(f"client {client}", None, text))
    return found


def cut_off(status: ClusterStatus) -> Iterator[tuple[str, int]]:
    """Yield each client that more replicas serve than can lie, with the bitmap of the running replicas that it is not
    connected to.
    """
    answering = mask_of(list(status.replicas))
    for client in status.cluster.clients:
        served = mask_of([server for server, one in status.replicas.items() if client.index in one.clients])
        if answering & ~served and status.cluster.quorums.exceeds_malevolent(served):
            yield client.name, answering & ~served


def steady_status(loaded: Cluster, client: str | None = None) -> ClusterStatus:
    """Return the status.

    It is asked for a second time if a client seems cut off, since that may just have been ending.
    """
    status = cluster_status(loaded, client)
    return cluster_status(loaded, client) if any(cut_off(status)) else status
