"""Who is served at all, by any program.  The others are *strangers*: their calls are answered with a refusal."""

import ipaddress
import socket
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from qunfs.nfsd.local_users import is_roots, user_at
from qunfs.nfsd.rpc import Address, Peer


class Admission(NamedTuple):
    """The addresses that are served, and if there are ``users``, only those of this machine."""

    admits: Callable[[Address], bool]
    users: Collection[int] = ()

    def judge(self, sock: socket.socket, sender: tuple[Any, ...]) -> tuple[Peer, str]:
        """Who calls, and why that is a stranger, if it is one.  Raises OSError."""
        peer = Peer(address_of(sender[0]), sender[1])
        if not self.admits(peer.address):
            return peer, "nothing is exported to it (see --export)"
        if not self.users:
            return peer, ""
        uid = 0 if is_roots(peer) else None
        if uid is None and sock.type == socket.SOCK_STREAM:  # a datagram can be given another socket's address and port
            host, port, *_ = sock.getsockname()
            uid = user_at(peer, Peer(address_of(host), port))
            sock.getpeername()  # fails after a reset, when the port may have become somebody else's
        if uid in self.users:
            return peer._replace(uid=uid), ""
        who = "an unknown user" if uid is None else f"user {uid}"
        return peer, f"it is {who}, and without --export only root and the server's own user are served"


def address_of(host: str) -> Address:
    """The address that a socket tells; an IPv4 client of an IPv6 socket has its own."""
    address = ipaddress.ip_address(host.partition("%")[0])
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address
