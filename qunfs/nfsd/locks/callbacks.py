"""RPC calls from the server to a client's lockd, rpc.statd and portmapper.

They go to the address that the client called from.  A host name that a client supplies is never resolved.
"""

import contextlib
import errno
import ipaddress
import logging
import math
import socket
from collections.abc import AsyncIterator
from typing import Final

import trio

from qunfs.bounded_dict import BoundedDict
from qunfs.nfsd.locks.client_locks import Waiter
from qunfs.nfsd.locks.owners import AddressPair, link_of
from qunfs.nfsd.locks.wire import (
    NETOBJ_BYTES_MAX,
    NLM_PROGRAM,
    NLM_V4,
    NSM_PROGRAM,
    NSM_V1,
    SM_NOTIFY,
    SM_STAT,
    nlm4_proc,
    nlm4_stats,
)
from qunfs.nfsd.portmap import PORTMAP_PROGRAM, PORTMAP_V2, ask_for_port
from qunfs.nfsd.rpc import Address
from qunfs.nfsd.rpc_client import FAILURES, NotRun, RpcClient, reason
from qunfs.nfsd.xdr import opaque, uint

log = logging.getLogger("qunfs.nfs")

TIMEOUT_S: Final = 10.0
PASSED_OVER_S: Final = 300.0
"""How long an unresponsive client address gets no GRANTED callbacks.

A free lock is reserved for the duration of each callback, so a few unresponsive clients could block it forever.
"""
NO_LOCKD: Final = 0
"""The port number that stands for a client which is known to run no lockd."""
_SILENT_KEPT: Final = 4096
_NULL: Final = 0


class Callbacks:
    """The sender of callbacks to NFS clients.  ``host`` is the address on which the server listens.

    Callbacks are sent from the server address that the client has mounted, because it ignores any other source.
    """

    def __init__(self, host: str, portmap_port: int) -> None:
        self._source = None if ipaddress.ip_address(host).is_unspecified else host
        self._portmap_port = portmap_port
        self._silent_until: BoundedDict[Address, float] = BoundedDict(_SILENT_KEPT)

    def has_address(self, local: Address) -> bool:
        """Return whether this machine currently has the address ``local`` and the server listens on it."""
        try:
            with socket.socket(socket.AF_INET if local.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM) as sock:
                sock.bind((str(local), 0))
                # With ip_nonlocal_bind, bind() succeeds for any address and only this fails.
                sock.connect(sock.getsockname())
        except OSError as error:
            return error.errno not in (errno.EADDRNOTAVAIL, errno.ENETUNREACH)
        return self._source in (None, str(local))

    async def granted(self, waiter: Waiter) -> bool:
        """Send GRANTED for a waiting request, and return whether the client may now consider itself the holder.

        The call is never retried, because a client that has taken the lock would refuse it the second time.
        """
        link = link_of(waiter.lock)
        address = link.address
        is_sent = False
        if trio.current_time() < (self._silent_until.get(address) or -math.inf):
            return False
        try:
            async with self._rpc_client(link, NLM_PROGRAM, NLM_V4) as client:
                if not waiter.is_offered:
                    return False
                is_sent = True
                result = await client.call(nlm4_proc.GRANTED, waiter.callback_arguments)
                result.opaque(NETOBJ_BYTES_MAX)
                return result.uint() == nlm4_stats.GRANTED
        except FAILURES as error:
            _warn(address, "that a lock is free", "lockd", error)
            if not is_sent and _is_silence(error):
                self._silent_until.put(address, trio.current_time() + PASSED_OVER_S)
            # If only the reply was lost, the client has the lock.
            return is_sent and not isinstance(error, NotRun)

    async def result(self, link: AddressPair, procedure: int, result: bytes) -> None:
        """Send the result of an asynchronous (_MSG) call as a _RES call."""
        try:
            async with self._rpc_client(link, NLM_PROGRAM, NLM_V4) as client:
                await client.send(procedure, result)
        except FAILURES as error:
            _warn(link.address, "the answer to a call", "lockd", error)

    async def state_of(self, link: AddressPair) -> int | None:
        """Return the NSM state number of a client's rpc.statd, 0 if it gives none, or None if it cannot be reached."""
        state = None
        with contextlib.suppress(*FAILURES):
            async with self._rpc_client(link, NSM_PROGRAM, NSM_V1) as client:
                await client.call(_NULL)
                state = 0
                # rpc.statd resolves this name, so use one that needs no DNS.
                result = await client.call(SM_STAT, opaque(b"localhost"))
                _is_resolved = result.uint()
                state = result.uint()
        return state

    async def lockd_port(self, link: AddressPair, last_port: int) -> int | None:
        """Return the port at which a client's lockd replies, NO_LOCKD if it runs none, or None if that is unknown.

        Linux runs no lockd for mounts with ``nolock``.  ``last_port`` is the fallback, since rpcbind may have been
        stopped.
        """
        with contextlib.suppress(*FAILURES), trio.fail_after(TIMEOUT_S):
            registered = 0
            with contextlib.suppress(NotRun, ConnectionRefusedError):
                registered = await self._port(link, NLM_PROGRAM, NLM_V4)
            if port := registered or last_port:
                with contextlib.suppress(NotRun, ConnectionRefusedError):
                    async with self._rpc_client(link, NLM_PROGRAM, NLM_V4, port) as client:
                        await client.call(_NULL)
                        return port
            return None if registered else NO_LOCKD
        return None

    async def runs_portmapper(self, link: AddressPair) -> bool:
        with contextlib.suppress(*FAILURES):
            async with self._rpc_client(link, PORTMAP_PROGRAM, PORTMAP_V2, self._portmap_port) as client:
                await client.call(_NULL)
                return True
        return False

    async def restarted(self, link: AddressPair, state: int) -> bool:
        """Send SM_NOTIFY so that a client reclaims its locks, and return whether it acknowledged the call."""
        try:
            async with self._rpc_client(link, NSM_PROGRAM, NSM_V1) as client:
                await client.call(SM_NOTIFY, opaque(client.stream.socket.getsockname()[0].encode()) + uint(state))
        except FAILURES as error:
            _warn(link.address, "to reclaim its locks", "rpc.statd", error)
            return False
        return True

    @contextlib.asynccontextmanager
    async def _rpc_client(
        self, link: AddressPair, program: int, version: int, port: int = 0
    ) -> AsyncIterator[RpcClient]:
        with trio.fail_after(TIMEOUT_S):
            async with await self._connect(link, port or await self._port(link, program, version)) as stream:
                yield RpcClient(stream, program, version)

    async def _port(self, link: AddressPair, program: int, version: int) -> int:
        async with await self._connect(link, self._portmap_port) as stream:
            return await ask_for_port(stream, link.address, program, version)

    async def _connect(self, link: AddressPair, port: int) -> trio.SocketStream:
        sock = trio.socket.socket(trio.socket.AF_INET if link.address.version == 4 else trio.socket.AF_INET6)
        try:
            if source := link.local or self._source:
                await sock.bind((str(source), 0))
            await sock.connect((str(link.address), port))
        except BaseException:
            sock.close()
            raise
        return trio.SocketStream(sock)


def _is_silence(error: Exception) -> bool:
    """Return whether an error means that the client did not respond at all, as opposed to refusing the call."""
    return isinstance(error, trio.TooSlowError) or (isinstance(error, OSError) and error.errno == errno.EHOSTUNREACH)


def _warn(address: Address, what: str, whom: str, error: Exception) -> None:
    log.warning(
        "%s cannot be told %s: %s; its rpcbind and %s must be reachable over TCP", address, what, reason(error), whom
    )
