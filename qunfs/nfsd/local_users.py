"""Find the local user who owns the other end of a TCP connection, with a non-blocking sock_diag(7) query."""

import errno
import functools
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
_CONNECTED: Final = (1, 4, 5)
"""TCP states ESTABLISHED, FIN_WAIT1 and FIN_WAIT2.

If the caller is gone, the query may find a listener or a new socket on its port instead.
"""
_ANY: Final = 0xFFFFFFFF
_REQUEST: Final = struct.Struct("=IHH8xBB2xI4s16s16s4xII")
"""Layout of ``nlmsghdr`` followed by ``inet_diag_req_v2``."""
_REPLY: Final = struct.Struct("=4xH10xxB62xII")
"""Layout of the reply: the type from ``nlmsghdr``, then state, uid and inode from ``inet_diag_msg``."""
_SHORTAGES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
_UNPRIVILEGED_FROM: Final = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")


def is_roots(peer: Peer) -> bool:
    """Return whether the peer's port is one that only root can bind on this machine."""
    return peer.is_privileged and peer.port < _first_open_port()


def user_at(peer: Peer, here: Peer) -> int | None:
    """Return the uid that owns a loopback peer's socket, or None if it cannot be determined.

    Raises OSError on a temporary shortage of descriptors or memory.
    """
    try:
        reply = _ask(peer, here)
    except OSError as error:
        if error.errno in _SHORTAGES:
            raise
        log.warning(
            "cannot identify the user who calls from a port above 1023 (%s): allow this process AF_NETLINK, "
            "or give --export",
            error.strerror,
        )
        return None
    if len(reply) < _REPLY.size:
        return None
    kind, state, uid, inode = _REPLY.unpack_from(reply)
    # A closed socket has no inode, and may wrongly appear to belong to root.
    return uid if kind == _SOCK_DIAG_BY_FAMILY and inode and state in _CONNECTED else None


@functools.cache
def _first_open_port() -> int:
    """Return the lowest port that unprivileged users may bind.  Containers often allow all ports."""
    try:
        return int(_UNPRIVILEGED_FROM.read_text())
    except FileNotFoundError:
        return 1024


def _ask(peer: Peer, here: Peer) -> bytes:
    header = (_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    ends = (struct.pack(">HH", peer.port, here.port), peer.address.packed, here.address.packed)
    family = socket.AF_INET if peer.address.version == 4 else socket.AF_INET6
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_REQUEST.pack(*header, family, socket.IPPROTO_TCP, _ANY, *ends, _ANY, _ANY))
        return kernel.recv(_REPLY.size, socket.MSG_DONTWAIT)
