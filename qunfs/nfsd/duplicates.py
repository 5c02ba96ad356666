"""Calls that a client repeats.  This server remembers its own replies; receipts cover other servers and restarts."""

import time
from collections import OrderedDict
from hashlib import blake2b
from typing import Final

import trio

from qunfs.base.recent import remember
from qunfs.nfsd.rpc import Procedure, RpcCall
from qunfs.objects.receipts import KEPT_NS, TAG_BYTES

KEPT: Final = 16_384
"""Replies, of about 300 bytes each."""
_KEPT_S: Final = KEPT_NS / 1e9

_Key = tuple[bytes, bool, int | None]


def tag_of(call: RpcCall) -> bytes:
    """The same for a call and its repetitions, before its arguments are read.  Not the port: NAT changes that."""
    caller = (str(call.peer.address), call.machine, call.xid, call.procedure, *(call.credentials or ()))
    return blake2b(repr(caller).encode() + call.arguments.rest(), digest_size=TAG_BYTES).digest()


class Duplicates:
    """Recent replies, and the calls that are running."""

    def __init__(self) -> None:
        self._running: dict[_Key, trio.Event] = {}
        self._replies: OrderedDict[_Key, tuple[float, bytes]] = OrderedDict()

    async def once(self, procedure: Procedure, call: RpcCall) -> bytes:
        """Run a procedure, unless the same call is running or has been answered.  An exception is no answer."""
        key = (tag_of(call), call.peer.is_privileged, call.peer.uid)  # a reply is not for those with fewer rights
        while key in self._running:
            await self._running[key].wait()
        known = self._replies.get(key)
        if known is not None and time.monotonic() < known[0]:
            return known[1]
        self._running[key] = trio.Event()
        try:
            reply = await procedure(call)
        finally:
            self._running.pop(key).set()
        remember(self._replies, key, (time.monotonic() + _KEPT_S, reply), KEPT)
        return reply
