"""Create a cluster: keys, certificates, ports and cluster.toml."""

import os
import random
import re
import time
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import absolute
from qunfs.base.trees import remove_tree
from qunfs.cluster.cards import Card
from qunfs.cluster.file import CONTENTS, NAME, NAME_RULE, load, text_of
from qunfs.cluster.keys import new_certificate, new_mac_key, write_new
from qunfs.cluster.model import CLIENTS_MAX, FILE_NAME, WAITING, Client, Cluster, Genesis, Server
from qunfs.cluster.replication_setup import require_no_groups, with_contents
from qunfs.cluster.times import DEFAULT_TIMES, Times, check_times
from qunfs.net.addresses import is_free
from qunfs.net.host_port import PORT_MAX, AddressError, canonical, format_address, parse_host
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold

_PORTS: Final = range(20000, 32768)
"""Default port range.  It lies below Linux's ephemeral ports, which may be occupied just when a replica restarts."""
_CLIENTS_RULE: Final = f"a cluster needs 1 to {CLIENTS_MAX} clients with different names"


def create(
    directory: Path | str,
    *,
    b: int = 1,
    t: int | None = None,
    levels: Sequence[tuple[int, int]] | None = None,
    addresses: Sequence[tuple[str, int]] | None = None,
    clients: int | Sequence[str] = 4,
    genesis: Genesis | None = None,
    contents: str = "local",
    times: Times = DEFAULT_TIMES,
) -> Cluster:
    """Create a cluster's keys, certificates and cluster.toml in a new or empty directory.

    ``levels`` replaces ``b`` and ``t`` with a quorum system of nested groups of servers: the tolerated (malevolent,
    faulty) members at each level of nesting, outermost first.  ``addresses`` are the servers' (host, port) pairs, by
    default free loopback ports.  ``clients`` is a list of names, or a count for client-1, client-2 and so on.
    ``genesis`` is the root directory's initial attributes: by default created now, with mode 0o755, and owned by the
    current user.  ``contents`` is "local" or "replicated".

    Raises LocalError if the directory is in use or an argument is invalid.
    """
    directory = absolute(Path(directory))
    n = None if addresses is None else len(addresses)
    quorums = threshold(b, t, n) if levels is None else recursive_threshold(levels, n)
    _check_counts(quorums, clients if isinstance(clients, int) else len(clients))
    names = [f"client-{i + 1}" for i in range(clients)] if isinstance(clients, int) else list(clients)
    addresses = free_addresses(quorums.n) if addresses is None else addresses
    _check_names(names)
    addresses = checked_servers(quorums, addresses)
    check_times(times)
    if contents not in CONTENTS:
        raise LocalError(f"contents {contents!r}: choose {' or '.join(CONTENTS)}")
    if contents == "replicated":
        require_no_groups(quorums)
    genesis = genesis or Genesis(os.getuid(), os.getgid(), 0o755, time.time_ns())
    with _new_directory(directory):
        identity = os.urandom(16)
        servers = tuple(_create_server(directory, identity, i, address) for i, address in enumerate(addresses))
        pinned = tuple(_create_client(directory, identity, i + 1, name) for i, name in enumerate(names))
        cluster = Cluster(directory, identity, quorums, servers, pinned, genesis, times=times)
        check_cards(cluster)
        if contents == "replicated":
            cluster = with_contents(cluster)
        write_new(directory / FILE_NAME, text_of(cluster), 0o644)
    cluster.claim_directory()
    return load(directory)


def _check_counts(quorums: QuorumSystem, clients: int) -> None:
    """Check the numbers of servers and clients, before anything is allocated for each of them."""
    checked_servers(quorums, ())
    if not 1 <= clients <= CLIENTS_MAX:
        raise LocalError(_CLIENTS_RULE)


def _check_names(names: Sequence[str]) -> None:
    if len(set(names)) < len(names):
        raise LocalError(_CLIENTS_RULE)
    for name in names:
        check_name(name)


def checked_servers(quorums: QuorumSystem, addresses: Sequence[tuple[str, int]]) -> list[tuple[str, int]]:
    """Return the addresses in canonical form.  Raise LocalError for too many servers, or a bad or repeated address."""
    if quorums.n > DEFAULT_LIMITS.servers_max:
        raise LocalError(
            f"{quorums.n} servers are too many; choose b and t so that 3t+2b+1 is at most {DEFAULT_LIMITS.servers_max}"
        )
    checked = [checked_address(address) for address in addresses]
    seen: dict[tuple[str, int], int] = {}
    for index, address in enumerate(checked):
        first = seen.setdefault(canonical(address), index)
        if first < index:
            raise LocalError(
                f"servers {first} and {index} have the same address, {format_address(*address)}; give each its own"
            )
    return checked


def check_cards(cluster: Cluster, replaced: Sequence[Server] = ()) -> None:
    """Raise LocalError if a card repeats the keys or address of another member, or the keys of a ``replaced`` one."""
    if cluster.uses_cards:
        from qunfs.cluster.public_keys import require_distinct

        require_distinct(cluster, "give each server a new card of its own, from: qunfs card", replaced)


def check_name(name: str) -> None:
    """Raise LocalError if ``name`` is not a valid client name."""
    if not NAME.fullmatch(name):
        raise LocalError(f"client name {name!r}: use {NAME_RULE}")


def checked_address(address: tuple[str, int]) -> tuple[str, int]:
    """Return a server's address in canonical form.  Raise AddressError if its host or its port is malformed.

    A card is returned as it is, so that it keeps its keys and the spelling of the address for which they were made.
    """
    if isinstance(address, Card):
        return address
    host, port = address
    if not isinstance(port, int) or not 1 <= port <= PORT_MAX:
        raise AddressError(f"server address {format_address(host, port)}: give a port from 1 to {PORT_MAX}")
    return parse_host(host), port


def _port_range(count: int) -> range:
    """Return the range from which to choose ports: that in QUNFS_PORTS, or the default.

    The ports of a stopped cluster look free, so users who share a machine can each set their own range.
    """
    given = os.environ.get("QUNFS_PORTS")
    if not given:
        return _PORTS
    found = re.fullmatch("([1-9][0-9]{0,4})-([0-9]{1,5})", given)
    ports = range(int(found[1]), int(found[2]) + 1) if found else range(0)
    if len(ports) < count or ports.stop > 65536:
        raise LocalError(f"QUNFS_PORTS={given!r}: give a range of at least {count} ports, such as 20000-20999")
    return ports


def free_addresses(count: int, used: Container[tuple[str, int]] = ()) -> list[tuple[str, int]]:
    """Return ``count`` loopback addresses with consecutive free ports, avoiding those in ``used``."""
    ports = _port_range(count)
    for _ in range(200):
        first = random.randrange(ports.start, ports.stop - count + 1)  # noqa: S311 - only to avoid other clusters
        if all(is_free(port) and ("127.0.0.1", port) not in used for port in range(first, first + count)):
            return [("127.0.0.1", port) for port in range(first, first + count)]
    raise LocalError(
        f"no {count} free consecutive ports from {ports.start} to {ports.stop - 1}; give --servers host:port"
    )


@contextmanager
def _new_directory(directory: Path) -> Iterator[None]:
    """Create or reuse an empty directory for the ``with`` block to fill, and empty it again if the block fails."""
    if lookups.exists(directory / FILE_NAME):
        raise LocalError(f"{directory}: already holds a cluster; choose another directory, or remove this one first")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        if any(entry.name not in (WAITING, "lost+found") for entry in directory.iterdir()):
            raise LocalError(f"{directory}: not empty; choose a new or empty directory")
        try:
            yield
        except BaseException:
            for made in ("servers", "clients"):
                remove_tree(directory / made, ignore_errors=True)
            (directory / FILE_NAME).unlink(missing_ok=True)
            raise
    except OSError as error:
        where = error.filename or directory
        raise LocalError(f"{where}: {error.strerror}; choose a directory that you can write to") from error


def _create_server(directory: Path, identity: bytes, index: int, address: tuple[str, int]) -> Server:
    if isinstance(address, Card):
        return address.server(index)
    own = _private_directory(directory / "servers" / str(index))
    certificate_der = new_certificate(own, common_name(identity, Peer("server", index)))
    return Server(index, *address, certificate_der, new_mac_key(own))


def _create_client(directory: Path, identity: bytes, index: int, name: str) -> Client:
    own = _private_directory(directory / "clients" / name)
    return Client(index, name, new_certificate(own, common_name(identity, Peer("client", index))))


def common_name(identity: bytes, peer: Peer) -> str:
    """Return the human-readable common name for the certificate of a server or client."""
    return f"qunfs {identity.hex()} {peer}"


def _private_directory(directory: Path) -> Path:
    directory.parent.mkdir(exist_ok=True)
    directory.mkdir(mode=0o700)
    return directory
