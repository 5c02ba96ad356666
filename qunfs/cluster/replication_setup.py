"""Set up replication of file contents: the block servers' ports, and the encryption key that only clients have."""

import contextlib
import os
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import sync_directory
from qunfs.cluster import keys
from qunfs.cluster.key_files import fingerprint_of, read_key
from qunfs.cluster.model import CONTENTS_KEY, Cluster, Server
from qunfs.net.addresses import is_free, is_loopback
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.model.recursive_quorum import RecursiveThresholdQuorums

GROUPS_IGNORED: Final = "replicated contents ignore the groups of levels, so the loss of a group can lose files"
_PORT_DISTANCE: Final = 100
_EPHEMERAL: Final = 32768
"""First ephemeral port.  An outgoing connection may occupy such a port just when a server starts."""


def has_groups(quorums: QuorumSystem) -> bool:
    """Return whether the servers are divided into groups, by ``levels``."""
    return isinstance(quorums, RecursiveThresholdQuorums)


def require_no_groups(quorums: QuorumSystem) -> None:
    """Raise LocalError if the servers have groups, since blocks are placed by counting servers only."""
    if has_groups(quorums):
        raise LocalError(f"{GROUPS_IGNORED}; use b and t in place of levels, or local contents")


def with_contents(cluster: Cluster, key: bytes | None = None) -> Cluster:
    """Return the cluster with replicated contents, after writing the key to this machine's client directories."""
    homes = [cluster.client_directory(client.name) for client in cluster.clients]
    directories = [home for home in homes if lookups.is_dir(home)]
    if not directories:
        raise LocalError(f"{cluster.directory}: no client is here to keep the key; do this on a client's machine")
    # Never overwrite a key: cluster.toml may be an old copy, and the key may be in use.
    found = {read_key(home / CONTENTS_KEY) for home in directories if lookups.exists(home / CONTENTS_KEY)}
    found |= {key} if key else set()
    if len(found) > 1:
        raise LocalError(f"{cluster.directory}/clients/*/{CONTENTS_KEY}: another key already exists; move it away")
    key = found.pop() if found else os.urandom(32)
    for home in directories:
        give_key(home, key)
    return replace(cluster, servers=with_block_ports(cluster.servers), key_fingerprint=fingerprint_of(key))


def with_block_ports(servers: tuple[Server, ...]) -> tuple[Server, ...]:
    """Return the servers, with a block server port assigned to each one that lacks it."""
    taken = {address for server in servers for address in server.addresses}
    placed = []
    for server in servers:
        placed.append(replace(server, block_port=server.block_port or _block_port(server, taken)))
        taken.update(placed[-1].addresses)
    return tuple(placed)


def _block_port(server: Server, taken: set[tuple[str, int]]) -> int:
    end = _EPHEMERAL if server.port < _EPHEMERAL else 65536
    for port in chain(range(server.port + _PORT_DISTANCE, end), range(server.port - _PORT_DISTANCE, 0, -1)):
        if (server.host, port) not in taken and (not is_loopback(server.host) or is_free(port)):
            return port
    raise LocalError(f"{server.host} has no free port for blocks; give server {server.index} another address")


def give_key(home: Path, key: bytes) -> None:
    """Write the key that encrypts file contents to the client directory ``home``.  Raises OSError."""
    keys.replace(home / CONTENTS_KEY, key.hex() + "\n")
    sync_directory(home)


def any_key(cluster: Cluster) -> bytes:
    """Return the key that encrypts file contents, from any client on this machine that has it.  Raises LocalError."""
    for client in cluster.clients:
        with contextlib.suppress(LocalError):
            return cluster.contents_key(client.name)
    raise LocalError(f"no client in {cluster.directory} has the cluster's {CONTENTS_KEY}; do this where one has it")
