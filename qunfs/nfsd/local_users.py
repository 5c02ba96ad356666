"""Which user of this machine is at the other end of a socket.  The kernel finds it in constant time (sock_diag(7))."""

import errno
import functools
import ipaddress
import logging
import socket
import struct
from pathlib import Path
from typing import Final

from qunfs.nfsd.rpc import Peer

log = logging.getLogger("qunfs.nfs")

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_TCP_LISTEN: Final = 10
_ANY: Final = 0xFFFFFFFF
_REQUEST: Final = struct.Struct("=IHH8xBB2xI4s16s16s4xII")
"""nlmsghdr and inet_diag_req_v2."""
_REPLY: Final = struct.Struct("=4xH10xxB62xII")
"""Of nlmsghdr the type; of inet_diag_msg state, uid and inode."""
_SHORTAGES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
_UNPRIVILEGED_FROM: Final = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")


def user_at(peer: Peer, here: Peer, protocol: int) -> int | None:
    """Who calls from loopback, if that can be known.  Raises OSError if it may be known later."""
    try:
        if peer.is_privileged and peer.port < _first_open_port():
            return 0
        reply = _ask(peer, here, protocol)
    except OSError as error:
        if error.errno in _SHORTAGES:
            raise
        log.warning(
            "the kernel does not say who calls from a port above 1023 (%s): allow this process AF_NETLINK, "
            "or give --export",
            error.strerror,
        )
        return None
    if len(reply) < _REPLY.size:
        return None
    kind, state, uid, inode = _REPLY.unpack_from(reply)
    # A socket that has been closed has no inode, and may pass for root's.  Where one is gone, a listener is found.
    return uid if kind == _SOCK_DIAG_BY_FAMILY and inode and state != _TCP_LISTEN else None


@functools.cache
def _first_open_port() -> int:
    """Containers often let everybody use all ports."""
    try:
        return int(_UNPRIVILEGED_FROM.read_text())
    except FileNotFoundError:
        return 1024


def _ask(peer: Peer, here: Peer, protocol: int) -> bytes:
    is_ipv4 = peer.address.version == 4
    if here.address.is_unspecified:
        here = here._replace(address=ipaddress.ip_address("127.0.0.1" if is_ipv4 else "::1"))
    one, other = (peer, here) if protocol == socket.IPPROTO_TCP else (here, peer)  # for UDP: who would get a reply
    header = (_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    ends = (struct.pack(">HH", one.port, other.port), one.address.packed, other.address.packed)
    family = socket.AF_INET if is_ipv4 else socket.AF_INET6
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_REQUEST.pack(*header, family, protocol, _ANY, *ends, _ANY, _ANY))
        return kernel.recv(_REPLY.size, socket.MSG_DONTWAIT)
