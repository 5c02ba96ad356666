"""Find out which user of this machine is calling the NFS server over loopback.

Without ``--export``, the server serves only root and the user who runs it.  The uid in an RPC call is merely the
caller's claim, so ``admission`` uses this module to learn the true one.  A caller is root if only root can bind its
source port.  Otherwise a sock_diag(7) query over netlink asks the kernel who owns the caller's socket.

With ``--export`` or ``--exports``, clients are admitted by address, as in exports(5), and this module is not used.
"""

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
"""The TCP states ESTABLISHED, FIN_WAIT1 and FIN_WAIT2, in which the socket found is still the caller's.

If the caller is gone, the query may find a listener or a new socket on the caller's port instead.
"""
_ANY: Final = 0xFFFFFFFF
"""All bits set.  As a mask of TCP states it selects every state, and as a socket cookie it is INET_DIAG_NOCOOKIE."""
_REQUEST: Final = struct.Struct("=IHH8xBB2xI4s16s16s4xII")
"""Layout of the query, whose padding bytes stand for the fields that stay zero.

``nlmsghdr``: length (I), type (H), flags (H), and zeros for the sequence number and port id (8x).

``inet_diag_req_v2``: family (B), protocol (B), zeros for extensions and padding (2x), and the mask of states (I).

Its ``inet_diag_sockid``: source and destination port (4s), source address (16s), destination address (16s), zero for
the interface (4x), and the two halves of the cookie (II).
"""
_REPLY: Final = struct.Struct("=4xH10xxB62xII")
"""Layout of the reply, whose padding bytes skip the fields that are not needed.

``nlmsghdr``: the type (H), which is NLMSG_ERROR if there is no such socket.  ``inet_diag_msg``: the TCP state (B), the
owner's uid (I) and the socket's inode (I).
"""
_SHORTAGES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
_UNPRIVILEGED_FROM: Final = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")


def is_roots(peer: Peer) -> bool:
    """Return whether a peer on this machine must be root, because no other user can bind its source port.

    ``Peer.is_privileged`` only applies the NFS convention that ports below 1024 belong to root.  A machine can be
    configured to let all users bind those ports, so its actual limit is checked too.
    """
    return peer.is_privileged and peer.port < _first_open_port()


def user_at(peer: Peer, here: Peer) -> int | None:
    """Return the uid that owns a loopback peer's socket, or None if it cannot be determined.

    ``here`` is the server's end of the connection.  Raises OSError on a temporary shortage of descriptors or memory.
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
    """Return the lowest port that is open to all users, meaning that they can bind it.  In containers it is often 0."""
    try:
        return int(_UNPRIVILEGED_FROM.read_text())
    except FileNotFoundError:
        return 1024


def _ask(peer: Peer, here: Peer) -> bytes:
    """Query the kernel for the TCP socket whose own end is ``peer`` and whose remote end is ``here``.

    The kernel handles the query during ``send``, so the reply is already queued when ``recv`` is called.  The read
    therefore need not block, and cannot stall the event loop.
    """
    header = (_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    ends = (struct.pack(">HH", peer.port, here.port), peer.address.packed, here.address.packed)
    family = socket.AF_INET if peer.address.version == 4 else socket.AF_INET6
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_REQUEST.pack(*header, family, socket.IPPROTO_TCP, _ANY, *ends, _ANY, _ANY))
        return kernel.recv(_REPLY.size, socket.MSG_DONTWAIT)
