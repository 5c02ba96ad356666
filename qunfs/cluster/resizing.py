"""Write the versions of cluster.toml that begin and end a resize.  After a LocalError, the file is unchanged."""

import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from qunfs.base import lookups
from qunfs.base.paths import give_to_owner, sync_directory
from qunfs.base.trees import remove_tree
from qunfs.cluster import fork_check
from qunfs.cluster.cards import Card
from qunfs.cluster.cluster_creation import check_cards, checked_servers, common_name, free_addresses
from qunfs.cluster.config_updates import commit, locked
from qunfs.cluster.history import next_version
from qunfs.cluster.keys import new_certificate, new_mac_key
from qunfs.cluster.model import FIRST_KEY, KEY_NAMES, Cluster, Resize, Server, ServerSet, label_of, resize_key
from qunfs.cluster.replication_setup import with_block_ports
from qunfs.net.addresses import is_loopback
from qunfs.net.host_port import canonical, format_address
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import QuorumSystem

Address = tuple[str, int]


def addresses_for(cluster: Cluster, quorums: QuorumSystem, given: Sequence[Address] | None) -> Sequence[Address]:
    """Validate or choose the new servers' addresses.  Raises LocalError if the requested resize is not possible."""
    if given is None and not all(is_loopback(server.host) for server in cluster.servers):
        raise LocalError(f"this cluster is on several machines: give {quorums.n} addresses with --servers")
    given = checked_servers(quorums, given or ())
    used = {canonical(address) for server in cluster.servers for address in server.addresses}
    for host, port in used.intersection(map(canonical, given)):
        raise LocalError(
            f"{format_address(host, port)} belongs to a current server; both run for a while, so give another port"
        )
    # Check the cards now, so that a dry run refuses them too, and no keys are left behind.
    if new := [one.server(index) for index, one in enumerate(given) if isinstance(one, Card)]:
        check_cards(replace(cluster, servers=tuple(new)), cluster.servers)
    return given or free_addresses(quorums.n, used)


def begin(directory: Path, quorums: QuorumSystem, given: Sequence[Address] | None = None) -> Cluster:
    """Add the new servers and the resize command's three client keys to cluster.toml, and return the cluster."""
    with locked(directory) as cluster:
        cluster = fork_check.checked(cluster)
        if cluster.resize is not None:
            raise LocalError("another resize has just begun")
        addresses = addresses_for(cluster, quorums, given)
        known = (cluster, *fork_check.others(cluster).values())
        number = next_version(cluster, *known).version
        if cluster.highest_index >= FIRST_KEY:
            raise LocalError(f"a resize needs the client indexes from {FIRST_KEY} on, and this cluster has used one")
        servers = tuple(_new_server(cluster, number, index, address) for index, address in enumerate(addresses))
        if cluster.replicates_contents:
            servers = with_block_ports((*cluster.servers, *servers))[cluster.n :]
        _make_empty_directory(cluster.resize_directory)
        keys = [resize_key(i, name, _new_key(cluster, i, name)) for i, name in enumerate(KEY_NAMES, FIRST_KEY)]
        for folder in filter(lookups.exists, (cluster.resize_directory, cluster.directory / "servers")):
            sync_directory(folder)
        old = ServerSet(cluster.server_set, cluster.quorums, cluster.servers)
        return commit(cluster, resize=Resize(old, ServerSet(number, quorums, servers), *keys))


def end(directory: Path, *, switch: bool) -> Cluster:
    """End the resize in cluster.toml, keeping the new servers if ``switch`` is set, or else the old ones."""
    with locked(directory) as cluster:
        cluster = fork_check.checked(cluster)
        if cluster.resize is None:
            return cluster
        stays = cluster.resize.new if switch else cluster.resize.old
        return commit(cluster, resize=None, server_set=stays.number, quorums=stays.quorums, servers=stays.servers)


def _new_server(cluster: Cluster, number: int, index: int, address: Address) -> Server:
    """Create a new server's directory with its keys, and copy a local old server's user-defined types into it."""
    if isinstance(address, Card):
        return address.server(index)
    own = _make_empty_directory(cluster.directory / "servers" / label_of(number, index))
    certificate_der = new_certificate(own, common_name(cluster.identity, Peer("server", index)))
    server = Server(index, *address, certificate_der, new_mac_key(own))
    for types in [path for path in map(cluster.types_directory, range(cluster.n)) if lookups.is_dir(path)][:1]:
        shutil.copytree(types, own / types.name)
    sync_directory(own)
    return server


def _new_key(cluster: Cluster, index: int, name: str) -> bytes:
    own = _make_empty_directory(cluster.resize_directory / name)
    certificate_der = new_certificate(own, common_name(cluster.identity, Peer("client", index)))
    sync_directory(own)
    return certificate_der


def _make_empty_directory(folder: Path) -> Path:
    """Create an empty private directory, deleting any leftover of a command that failed to write cluster.toml."""
    remove_tree(folder, ignore_errors=True)
    if not lookups.exists(folder.parent):
        folder.parent.mkdir(mode=0o755)
        give_to_owner(folder.parent)
    folder.mkdir(mode=0o700, exist_ok=True)
    give_to_owner(folder)
    return folder
