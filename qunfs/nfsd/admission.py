"""Decide which clients may use the server at all, whatever RPC program they call.

A client that is not admitted is called a *stranger*.  Its calls get a refusal as the reply.
"""

import ipaddress
import socket
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from qunfs.nfsd.local_users import is_roots, user_at
from qunfs.nfsd.rpc import Address, Peer


class Admission(NamedTuple):
    """The admission policy: a test of the client's address, and optionally a set of allowed local uids."""

    admits: Callable[[Address], bool]
    users: Collection[int] = ()
    """The only local uids that are served, or empty to admit by address alone."""

    def judge(self, sock: socket.socket, sender: tuple[Any, ...]) -> tuple[Peer, str]:
        """Return the calling peer and the reason for refusing it, or "" if it is admitted.  Raises OSError."""
        peer = Peer(address_of(sender[0]), sender[1])
        if not self.admits(peer.address):
            return peer, "nothing is exported to it (see --export)"
        if not self.users:
            return peer, ""
        uid = 0 if is_roots(peer) else None
        # Look up TCP callers only, because a datagram can forge another socket's address and port.
        if uid is None and sock.type == socket.SOCK_STREAM:
            host, port, *_ = sock.getsockname()
            uid = user_at(peer, Peer(address_of(host), port))
            sock.getpeername()  # This fails after a connection reset, when the port may belong to another user.
        if uid in self.users:
            return peer._replace(uid=uid), ""
        who = "an unknown user" if uid is None else f"user {uid}"
        return peer, f"it is {who}, and without --export only root and the server's own user are served"


def address_of(host: str) -> Address:
    """Parse a socket's host string, dropping any zone and converting an IPv4-mapped IPv6 address to IPv4."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if isinstance(address, ipaddress.IPv6Address):
        return address.ipv4_mapped or address
    return address
