"""The server calls a client at the address that its call came from.  It never resolves a name that a client gives."""

import contextlib
import errno
import ipaddress
import logging
import math
from collections.abc import AsyncIterator
from typing import Final

import trio

from qunfs.nfsd.locks.holdings import Waiter
from qunfs.nfsd.locks.owners import address_of
from qunfs.nfsd.locks.wire import (
    NETOBJ_BYTES_MAX,
    NLM_PROGRAM,
    NLM_V4,
    NSM_PROGRAM,
    NSM_V1,
    SM_NOTIFY,
    nlm4_proc,
    nlm4_stats,
)
from qunfs.nfsd.portmap import ask_for_port
from qunfs.nfsd.rpc import Address
from qunfs.nfsd.rpc_client import FAILURES, NotRun, RpcClient, reason
from qunfs.nfsd.xdr import opaque, uint
from qunfs.protocol.model.recent_cache import Recent

log = logging.getLogger("qunfs.nfs")

PATIENCE_S: Final = 10.0
PASSED_OVER_S: Final = 300.0
"""A silent address gets no offers for so long.

Each offer keeps a free lock from all others, so a few silent clients could block it for ever.
"""
_SILENT_KEPT: Final = 4096
_NULL: Final = 0


class Callbacks:
    """Calls leave from ``host``, where the server listens, because clients believe only the address that they have
    mounted.
    """

    def __init__(self, host: str, portmap_port: int) -> None:
        self._source = None if ipaddress.ip_address(host).is_unspecified else host
        self._portmap_port = portmap_port
        self._silent_until: Recent[Address, float] = Recent(_SILENT_KEPT)

    async def granted(self, waiter: Waiter) -> bool:
        """Tell a client of an offer, and return whether it may now believe that it has the lock.

        The call is never repeated, because a client that has taken the lock would refuse it the second time.
        """
        address, is_sent = address_of(waiter.lock), False
        if trio.current_time() < (self._silent_until.get(address) or -math.inf):
            return False
        try:
            async with self._reach(address, NLM_PROGRAM, NLM_V4) as client:
                if not waiter.is_offered:
                    return False
                is_sent = True
                result = await client.call(nlm4_proc.GRANTED, waiter.wording)
                result.opaque(NETOBJ_BYTES_MAX)
                return result.uint() == nlm4_stats.GRANTED
        except FAILURES as error:
            _warn(address, "that a lock is free", "lockd", error)
            if not is_sent and _is_silence(error):
                self._silent_until.put(address, trio.current_time() + PASSED_OVER_S)
            return is_sent and not isinstance(error, NotRun)

    async def result(self, address: Address, procedure: int, result: bytes) -> None:
        """Answer a call of the form _MSG."""
        try:
            async with self._reach(address, NLM_PROGRAM, NLM_V4) as client:
                await client.send(procedure, result)
        except FAILURES as error:
            _warn(address, "the answer to a call", "lockd", error)

    async def can_hear(self, address: Address) -> bool:
        """Return whether a client could be told of a restart."""
        try:
            async with self._reach(address, NSM_PROGRAM, NSM_V1) as client:
                await client.call(_NULL)
        except FAILURES as error:
            _warn(address, "of a restart, so it gets no locks", "rpc.statd", error)
            return False
        return True

    async def runs_lockd(self, address: Address) -> bool:
        """Return whether a client runs lockd, and so may have locks.  Linux runs none for mounts with ``nolock``."""
        try:
            async with self._reach(address, NLM_PROGRAM, NLM_V4) as client:
                await client.call(_NULL)
        except FAILURES:
            return False
        return True

    async def restarted(self, address: Address, state: int, *, must_hear: bool = True) -> bool:
        """Ask a client to reclaim its locks, and return whether it has heard that."""
        try:
            async with self._reach(address, NSM_PROGRAM, NSM_V1) as client:
                await client.call(SM_NOTIFY, opaque(client.stream.socket.getsockname()[0].encode()) + uint(state))
        except FAILURES as error:
            if must_hear:
                _warn(address, "to reclaim its locks", "rpc.statd", error)
            return False
        return True

    @contextlib.asynccontextmanager
    async def _reach(self, address: Address, program: int, version: int) -> AsyncIterator[RpcClient]:
        with trio.fail_after(PATIENCE_S):
            async with await self._connect(address, self._portmap_port) as stream:
                port = await ask_for_port(stream, address, program, version)
            async with await self._connect(address, port) as stream:
                yield RpcClient(stream, program, version)

    async def _connect(self, address: Address, port: int) -> trio.SocketStream:
        sock = trio.socket.socket(trio.socket.AF_INET if address.version == 4 else trio.socket.AF_INET6)
        try:
            if self._source:
                await sock.bind((self._source, 0))
            await sock.connect((str(address), port))
        except BaseException:
            sock.close()
            raise
        return trio.SocketStream(sock)


def _is_silence(error: Exception) -> bool:
    return isinstance(error, trio.TooSlowError) or (isinstance(error, OSError) and error.errno == errno.EHOSTUNREACH)


def _warn(address: Address, what: str, whom: str, error: Exception) -> None:
    log.warning(
        "%s cannot be told %s: %s; its rpcbind and %s must be reachable over TCP", address, what, reason(error), whom
    )
