"""Host name resolution.  A name may have several addresses, of this machine or of others, and they may change."""

import errno
import ipaddress
import socket
from typing import Any, Final

Address = tuple[socket.AddressFamily, Any]
"""A socket's family and address."""

_NOT_OURS: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EINVAL)
"""The errors for another machine's address, for IPv6 in a kernel without it, and for a link-local address."""


def look_up(host: str, port: int, flags: int = 0) -> list[Address]:
    """Return a host's distinct addresses, in the system's order of preference.  May block.  Raises OSError."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


def own_addresses(host: str) -> list[Address]:
    """Return those of a host's addresses that may be this machine's, with port 0.  May block.  Raises OSError."""
    return [address for address in look_up(host, 0) if _may_be_own(address)]


def _may_be_own(address: Address) -> bool:
    try:
        with socket.socket(address[0], socket.SOCK_DGRAM) as probe:
            probe.bind(address[1])
    except OSError as error:
        return error.errno not in _NOT_OURS
    return True


def may_be_local(host: str, *, resolve: bool) -> bool:
    """Return whether one of a host's addresses may be this machine's.  Without ``resolve``, any name may."""
    try:
        if not resolve:
            ipaddress.ip_address(host)
        return bool(own_addresses(host))
    except OSError, ValueError:
        return not resolve


def is_free(port: int) -> bool:
    """Return whether a port on 127.0.0.1 can be bound."""
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def is_loopback(host: str) -> bool:
    """Return whether a host is a loopback address or "localhost"."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
