"""RPC over UDP, for the portmapper and for locks: a rebooted Linux client announces itself in no other way."""

import contextlib
import socket
from collections.abc import Callable
from typing import Final

import trio

from qunfs.nfsd.connections import address_of
from qunfs.nfsd.rpc import Address, Dispatcher, Peer
from qunfs.nfsd.xdr import Garbage

_DATAGRAM_BYTES_MAX: Final = 8192


async def serve_datagrams(sock: socket.socket, dispatcher: Dispatcher, admits: Callable[[Address], bool]) -> None:
    """Until cancelled.  One call at a time; the kernel drops what does not fit its queue, and clients repeat it."""
    sock.setblocking(False)
    while True:
        await trio.lowlevel.wait_readable(sock)
        with contextlib.suppress(OSError, Garbage):
            message, sender = sock.recvfrom(_DATAGRAM_BYTES_MAX)
            peer = Peer(address_of(sender[0]), sender[1])
            if admits(peer.address):
                sock.sendto(await dispatcher.answer_untrusted(message, peer), sender)
