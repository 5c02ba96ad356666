"""RPC over UDP, for the portmapper and for locks: a rebooted Linux client announces itself in no other way."""

import contextlib
import socket
from collections.abc import Callable, Collection
from typing import Final

import trio

from qunfs.nfsd.admission import Admission
from qunfs.nfsd.arrival import Late
from qunfs.nfsd.rpc import Address, Dispatcher
from qunfs.nfsd.xdr import Garbage

_DATAGRAM_BYTES_MAX: Final = 8192
_CALLS_MAX: Final = 64
"""At once: a lock may have to wait for a dead holder."""


async def serve_datagrams(
    sock: socket.socket, dispatcher: Dispatcher, admits: Callable[[Address], bool], users: Collection[int] = ()
) -> None:
    """Until cancelled.  The kernel drops what does not fit its queue, and clients repeat it."""
    sock.setblocking(False)
    admission, slots = Admission(admits, users), trio.Semaphore(_CALLS_MAX)

    async def answer(task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        with contextlib.suppress(OSError, Garbage, Late):
            message, sender = sock.recvfrom(_DATAGRAM_BYTES_MAX)
            peer, refusal = admission.judge(sock, sender)
            sock.sendto(await dispatcher.answer_untrusted(message, peer, not refusal), sender)
        slots.release()

    async with trio.open_nursery() as calls:
        while True:
            await slots.acquire()
            await trio.lowlevel.wait_readable(sock)
            await calls.start(answer)
