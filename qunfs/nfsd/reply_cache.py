"""The duplicate-request cache, which answers a retransmitted call with its first reply.

A call is recognized by its address, machine name, xid, procedure, user and arguments.  The cache covers only this
server process.  If a call that creates, removes or renames a name is retransmitted to another server or after a
restart, it is recognized by its receipt, which the replicas store in the changed directory.
"""

import time
from hashlib import blake2b
from typing import Final

import trio
from blake3 import blake3

from qunfs.bounded_dict import BoundedDict
from qunfs.nfsd.rpc import Procedure, RpcCall
from qunfs.objects.receipts import KEPT_NS, TAG_BYTES

KEPT: Final = 16_384
"""Maximum number of cached replies.  Each takes about 300 bytes."""
_KEPT_S: Final = KEPT_NS / 1e9

_Key = tuple[bytes, bool, int | None]
"""A digest of the call, whether it came from a privileged port, and the caller's local uid if that is known."""


def tag_of(call: RpcCall) -> bytes:
    """Return a digest that is the same for a call and its retransmissions.

    Call this before the arguments are read.  The client's port is left out, because NAT may change it.
    """
    return blake2b(_identity_of(call), digest_size=TAG_BYTES).digest()


def _identity_of(call: RpcCall) -> bytes:
    caller = (str(call.peer.address), call.machine, call.xid, call.procedure, *(call.credentials or ()))
    return repr(caller).encode() + call.arguments.rest()


class ReplyCache:
    """A duplicate-request cache: recent replies, and the calls that are still running."""

    def __init__(self) -> None:
        self._running: dict[_Key, trio.Event] = {}
        self._replies: BoundedDict[_Key, tuple[float, bytes]] = BoundedDict(KEPT)
        """Map from an answered call to the expiry time of the entry and the reply."""

    async def once(self, procedure: Procedure, call: RpcCall) -> bytes:
        """Run a procedure, or return the first reply if the same call is running or has already been answered.

        An exception is not cached, so the retransmitted call runs again.
        """
        # The BLAKE2 hash of tag_of() is too slow for the data of each WRITE.  But tag_of() cannot use BLAKE3 too,
        # because its tags are stored in receipts.
        digest = blake3(_identity_of(call)).digest(TAG_BYTES)
        # Include the caller's privileges, so that a less privileged caller cannot get the cached reply.
        key = (digest, call.peer.is_privileged, call.peer.uid)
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
        self._replies.put(key, (time.monotonic() + _KEPT_S, reply))
        return reply
