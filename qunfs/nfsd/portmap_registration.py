"""Register this server with the local rpcbind.  Other servers' entries are never replaced or removed."""

import contextlib
import logging
from collections.abc import AsyncIterator, Sequence
from typing import Final

import trio

from qunfs.nfsd.locks.wire import NLM_PROGRAM, NSM_PROGRAM
from qunfs.nfsd.portmap import DUMP, PORTMAP_PROGRAM, RPCBIND_V3, SET, UNSET, PortmapEntry, read_entry
from qunfs.nfsd.record_marking import RECORD_BYTES_MAX
from qunfs.nfsd.rpc_client import FAILURES, NotRun, RpcClient, reason
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger("qunfs.nfs")

RPCBIND_SOCKET: Final = "/run/rpcbind.sock"
"""The only socket on which rpcbind accepts registrations, because there it can identify the caller."""
LOOK_AGAIN_S: Final = 30.0
_TIMEOUT_S: Final = 10.0
_RIVALS: Final = {NLM_PROGRAM: "lock manager (the kernel's lockd?)", NSM_PROGRAM: "status monitor (rpc.statd?)"}


async def keep_registered(
    entries: Sequence[PortmapEntry], task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Register the entries and keep them registered until cancelled, then remove them.

    Raises LocalError if the first registration fails.  Later failures are logged.
    """
    try:
        await _register(entries)
        task_status.started()
        while True:  # Check periodically: rpcbind may restart, and a starting lockd overwrites our entries.
            await trio.sleep(LOOK_AGAIN_S)
            try:
                await _register(entries)
            except LocalError as error:
                log.warning("clients may not find this server: %s", error)
    finally:
        with trio.CancelScope(shield=True), contextlib.suppress(LocalError):
            async with _rpcbind() as (rpcbind, present):
                for entry in set(entries).intersection(present):
                    await rpcbind.call(UNSET, entry.encoded())


async def _register(entries: Sequence[PortmapEntry]) -> None:
    """Add the entries that rpcbind lacks.  Raises LocalError if another server has registered the same programs.

    An entry with our address and port counts as ours, even if a killed server left it behind.
    """
    wanted = {(entry.program, entry.version) for entry in entries}
    async with _rpcbind() as (rpcbind, present):
        for other in present:
            if (other.program, other.version) in wanted and other not in entries:
                raise LocalError(
                    f"rpcbind knows another {_RIVALS.get(other.program, 'NFS server')} on port {other.port}: stop it, "
                    "or give this server a network namespace of its own (docs/guides/nfs.md); "
                    f"if it has ended, run: rpcinfo -d {other.program} {other.version}"
                )
        for entry in entries:
            if entry not in present and not (await rpcbind.call(SET, entry.encoded())).boolean():
                raise NotRun(f"program {entry.program} is refused")


@contextlib.asynccontextmanager
async def _rpcbind() -> AsyncIterator[tuple[RpcClient, list[PortmapEntry]]]:
    """Connect to rpcbind, and yield the RPC client and the current registrations."""
    try:
        with trio.fail_after(_TIMEOUT_S):
            async with await trio.open_unix_socket(RPCBIND_SOCKET) as stream:
                rpcbind = RpcClient(stream, PORTMAP_PROGRAM, RPCBIND_V3, RECORD_BYTES_MAX)
                listing = await rpcbind.call(DUMP)
                present = []
                while listing.boolean():
                    present.append(read_entry(listing))
                yield rpcbind, present
    except FAILURES as error:
        raise LocalError(
            f"cannot register at {RPCBIND_SOCKET}: {reason(error)}; start rpcbind, or use --portmapper serve"
        ) from error
