"""NLM for snapshots.  Exclusive locks are refused, so shared locks never conflict and need no state or recovery."""

from functools import partial
from typing import Final

import trio

from qunfs.nfsd.access import ExportChecker
from qunfs.nfsd.locks import wire
from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.owners import AddressPair
from qunfs.nfsd.locks.programs import NO_SEQUENCE, answer, read_share
from qunfs.nfsd.locks.shares import WRITING
from qunfs.nfsd.locks.wire import nlm4_proc, nlm4_stats
from qunfs.nfsd.rpc import Procedure, Program, RpcCall
from qunfs.nfsd.xdr import uint

_RESULT_TIMEOUT_S: Final = 2.0
"""Timeout for sending a _RES callback.  It is short because the call holds a server slot, and clients retry."""


def read_only_locks(access: ExportChecker, callbacks: Callbacks) -> Program:
    """Return the lock program for a server whose exports are all read-only."""

    async def lock(number: int, call: RpcCall) -> bytes:
        if number in (nlm4_proc.LOCK, nlm4_proc.CANCEL):
            call.arguments.boolean()  # Skip the "block" flag.
        exclusive = number != nlm4_proc.UNLOCK and call.arguments.boolean()
        await access.grant(call, wire.read_lock(call).file, to_change=exclusive and number == nlm4_proc.LOCK)
        return uint(nlm4_stats.GRANTED)

    async def share(call: RpcCall) -> bytes:
        file, _, _, mode, _ = read_share(call)
        await access.grant(call, file, to_change=bool(mode & WRITING))
        return uint(nlm4_stats.GRANTED)

    async def message(number: int, call: RpcCall) -> bytes:
        result = await nlm[number](call)
        with trio.move_on_after(_RESULT_TIMEOUT_S):
            await callbacks.result(AddressPair(call.peer.address, call.peer.local), number + wire.AS_RESULT, result)
        return b""

    nlm: dict[int, Procedure] = {}
    for number in range(nlm4_proc.TEST, nlm4_proc.GRANTED):
        nlm[number] = partial(answer, partial(lock, number))
        nlm[number + wire.AS_MESSAGE] = partial(message, number)
    nlm[nlm4_proc.NM_LOCK] = nlm[nlm4_proc.LOCK]
    nlm[nlm4_proc.SHARE] = nlm[nlm4_proc.UNSHARE] = partial(answer, share, tail=NO_SEQUENCE)
    return Program(wire.NLM_PROGRAM, wire.NLM_V4, nlm)
