"""To rebuild a server, this module sets its data aside and helps it until it is ready."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from qunfs.admin.empty_start import require_may_discard
from qunfs.block_server.supervisor import require_running
from qunfs.cluster import Cluster
from qunfs.driver.client import QuClient
from qunfs.host import processes, units
from qunfs.objects.ids import part_of_files
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.scan.lagging import refresh
from qunfs.scan.litter import Litter
from qunfs.scan.replica_status import ReplicaStatus

LOOK_S: Final = 0.3
SILENT_S_MAX: Final = 30.0
"""A server that has not answered for so long is not waited for."""
STARTING: Final = "is starting, and waits until enough others have answered it"


def discard(loaded: Cluster, server: int, force: bool) -> Path | None:
    """Stop a server and set its data aside.  Return where that is now, if it had any.  Raises LocalError."""
    from qunfs.server.store import set_aside

    if not loaded.is_here(server):
        raise LocalError(f"server {server} is not this machine's: use the same command where it is")
    require_may_discard(loaded, server, force)
    units.stop(loaded, [server])
    return set_aside(loaded.data_directory(server)) if loaded.data_directory(server).exists() else None


async def await_ready(
    core: QuClient, quorums: QuorumSystem, server: int, show: Callable[[str], None]
) -> tuple[int, dict[int, int]]:
    """Wait for a server, and settle the objects that it cannot.

    Return how many objects it has rebuilt, and who had littered.
    """
    rebuilt, heard = 0, trio.current_time()
    litter, others = Litter(core, quorums), [other for other in range(quorums.n) if other != server]
    while True:
        if (answer := await core.server_status(server)) is None:
            if trio.current_time() - heard > SILENT_S_MAX:
                raise LocalError(f"server {server} does not answer: start it, or see its log")
        elif (status := ReplicaStatus(answer)).is_ready:
            return rebuilt, litter.by_client()
        else:
            heard, rebuilt = trio.current_time(), max(rebuilt, int(status.count("objects_learnt")))
            show(progress(server, status))
            if status.count("learnt_part") == 1 and status.unsettled:
                await litter.examine(status.unsettled, others)
                await refresh(core, status.unsettled, lambda _done, _of: None)
        await trio.sleep(LOOK_S)


def require_may_fill(loaded: Cluster, server: int, client: str) -> None:
    """Raises LocalError unless a client can give a server its blocks again."""
    if loaded.client(client).quota_bytes is not None:
        raise LocalError(f"its blocks would count against the quota of {client}: choose another client with --client")
    if processes.replica_pid(loaded, server) is not None:
        require_running(loaded, [server])


def progress(server: int, status: ReplicaStatus) -> str:
    """Return a line that says how far a replica is that is not ready."""
    if status.is_starting:
        return f"server {server} {STARTING}"
    done, part, size = map(status.count, ("objects_learnt", "learnt_part", "synced_bytes"))
    if part >= 1:
        far = f"{done:,.0f} objects, {int(status.count('objects_unsettled')):,} left that clients have left half done"
    elif done and (share := part_of_files(part * 2**64)):  # an estimate, from how far it is in the order of ids
        digits = 0 if done / share < 10_000 else -3
        far = f"{round(done, digits):,.0f} of about {round(done / share, digits):,.0f} objects"
    else:
        far = "it has just begun"
    return f"server {server} is rebuilding: {far}" + (f", {size / 1e6:,.1f} MB" if size else "")
