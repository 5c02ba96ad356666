"""Warn about servers whose host name resolves to loopback, where other machines cannot reach them."""

import socket
from collections.abc import Iterable, Iterator

from qunfs.cluster.model import Cluster
from qunfs.net.addresses import is_loopback, own_addresses


def loopback_warnings(cluster: Cluster, servers: Iterable[int]) -> Iterator[str]:
    """Yield a warning for each server whose host name resolves to loopback, as with Debian's default /etc/hosts."""
    for server in servers:
        host = cluster.listen_host(server)
        if is_loopback(host):  # The operator has asked for that.
            continue
        address = _address_of(host)
        if is_loopback(address):
            yield (
                f"server {server}: {host} is {address} on this machine, where no other machine can reach it; "
                "correct /etc/hosts, or start it with --listen 0.0.0.0"
            )


def named_like_this_machine(cluster: Cluster) -> list[int]:
    """Return the servers with this machine's host name.  Other names may not exist yet, and be slow to resolve."""
    own = socket.gethostname().partition(".")[0].lower()
    return [server.index for server in cluster.servers if server.host.partition(".")[0].lower() == own]


def _address_of(host: str) -> str:
    """Return an address that a server would listen on, which is loopback only if all are."""
    try:
        return min((str(address[0]) for _, address in own_addresses(host)), key=is_loopback, default="")
    except OSError, UnicodeError:  # The server reports the error when it tries to listen.
        return ""
