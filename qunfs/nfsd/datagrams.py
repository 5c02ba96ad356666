"""RPC over UDP, for the portmapper and locks.  A Linux client announces its reboot only over UDP."""

import contextlib
import logging
import socket
from collections.abc import Callable, Collection
from typing import Final

import trio

from qunfs.nfsd.admission import Admission, address_of
from qunfs.nfsd.arrival_times import CallExpired
from qunfs.nfsd.rpc import Address, Dispatcher
from qunfs.nfsd.xdr import DecodeError

log = logging.getLogger("qunfs.nfs")

_IP_PKTINFO: Final = 8
_ANCILLARY_BYTES: Final = 64
_DATAGRAM_BYTES_MAX: Final = 8192
_CALLS_MAX: Final = 64
"""Maximum concurrent calls.  A lock call may block for long while it waits for a dead lock holder."""

_Ancillary = list[tuple[int, int, bytes]]


def report_destinations(sock: socket.socket) -> None:
    """Make the kernel report the destination address of each datagram that the socket receives."""
    if sock.family == socket.AF_INET:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, True)
    else:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, True)


def _destination(sock: socket.socket, ancillary: _Ancillary) -> tuple[Address, _Ancillary]:
    """Return a datagram's destination address, and ancillary data for sending the reply from that address.

    The outgoing interface is left to routing.
    """
    if not ancillary:
        return address_of(sock.getsockname()[0]), []
    level, kind, info = ancillary[0]
    if level == socket.IPPROTO_IP:  # struct in_pktinfo: the interface, the local address, and the header's address.
        packed = info[4:8]
        source = bytes(4) + info[4:]
    else:  # struct in6_pktinfo: the address, and the interface.
        packed = info[:16]
        source = info[:16] + bytes(4)
    return address_of(socket.inet_ntop(sock.family, packed)), [(level, kind, source)]


async def serve_datagrams(
    sock: socket.socket, dispatcher: Dispatcher, admits: Callable[[Address], bool], users: Collection[int] = ()
) -> None:
    """Serve RPC calls on a UDP socket until cancelled.

    Under overload the kernel drops the datagrams that do not fit its queue, and clients retransmit them.
    """
    sock.setblocking(False)
    admission = Admission(admits, users)
    slots = trio.Semaphore(_CALLS_MAX)

    async def answer(task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        with contextlib.suppress(OSError, DecodeError, CallExpired):
            message, ancillary, _, sender = sock.recvmsg(_DATAGRAM_BYTES_MAX, _ANCILLARY_BYTES)
            peer, refusal = admission.judge(sock, sender)
            local, source = _destination(sock, ancillary)
            if refusal:
                log.warning("calls over UDP are refused from a sender: %s", refusal)
            reply = await dispatcher.answer_untrusted(message, peer._replace(local=local), not refusal)
            sock.sendmsg([reply], source, 0, sender)
        slots.release()

    async with trio.open_nursery() as calls:
        while True:
            await slots.acquire()
            await trio.lowlevel.wait_readable(sock)
            await calls.start(answer)
