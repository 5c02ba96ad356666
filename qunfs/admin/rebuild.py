"""Set a server's data aside, and help the server to rebuild, for ``qunfs rebuild`` and ``server replace``.

A replica that starts without data copies it from the others by itself, and one with damaged objects repairs them.  What
it cannot do is to finish an update that a client has left half done.  So :func:`await_ready` does that as a client,
while it shows the progress.  Before any data is discarded, :func:`discard` checks that it can be rebuilt.
"""

from collections.abc import Callable, Collection
from concurrent.futures.process import BrokenProcessPool, ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context
from pathlib import Path
from typing import Final

import trio

from qunfs.admin.empty_start import require_may_start_empty, require_redundancy
from qunfs.admin.health import stop_safety
from qunfs.admin.health.codes import VOTES
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.health.replicas import lack_of_registers, progress
from qunfs.admin.health.view import ClusterView
from qunfs.admin.server_start import start
from qunfs.base import lookups
from qunfs.base.formatting import counted, named, quoted
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.host import disks, processes, serve_options, systemd_units
from qunfs.maintenance.scan.abandoned_records import AbandonedRecords
from qunfs.maintenance.scan.lagging import refresh
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.protocol.model.errors import LocalError, StorageError
from qunfs.protocol.model.messages import HistoryQuery, HistoryReply
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.server.blocks.supervisor import require_running

LOOK_S: Final = 0.3
"""Interval at which a rebuilding server's status is polled."""
SILENT_S_MAX: Final = 30.0
"""Time after which a server that does not reply is no longer waited for."""
_HISTORY_QUERY_S: Final = 2.0
FILES_DELETED: Final = "server {} runs on files that were deleted; for the remedy, see: qunfs status DIR"
_ADVANCING: Final = ("damaged_objects", "repairs_since_empty", "objects_searched")
"""The counters of a replica's status that change while a repair advances."""


def discard(cluster: Cluster, server: int, force: bool) -> Path | None:
    """Stop a server and move its data aside.  Return the new path, or None if it had no data.  Raises LocalError."""
    if not cluster.is_here(server):
        raise LocalError(f"server {server} is not on this machine: run the same command on its machine")
    with processes.maintenance_lock(cluster):
        require_may_discard(cluster, server, force)
        if force:
            systemd_units.stop(cluster, [server])
        else:
            _stop_if_spare(cluster, server)
        return set_data_aside(cluster, server)


def require_may_discard(cluster: Cluster, server: int, force: bool, keeps_disks: bool = True) -> None:
    """Raise LocalError if a server could not start again without its data.  Not even ``--force`` overrides this.

    The other servers are checked only with ``force``.  Without it, the caller applies the stricter check of
    :mod:`.health.stop_safety`.  ``keeps_disks`` says that the server will restart on its present disks, which must then
    be mounted.
    """
    require_redundancy(cluster, server)
    if keeps_disks:
        disks.require_present(cluster, *disks.directories_of(cluster, server))
    require_own_data(cluster, server)
    if force:
        require_may_start_empty(cluster, [server])


def _stop_if_spare(cluster: Cluster, server: int) -> None:
    """Stop a server if the others can rebuild it.  Otherwise leave it running, and raise LocalError."""
    view = collect_servers(cluster)
    stop_safety.require(view, stop_safety.Action.REBUILD, server)
    options = serve_options.adopt(cluster, server)
    was_running = systemd_units.stop(cluster, [server])
    if not was_running or server in view.status.those(lambda replica: replica.has_deleted_files):
        return  # It already counted as faulty.
    # Commands on several machines may all pass the first check, but the last to stop its server sees the others.
    known = {(problem.code, problem.server) for problem in stop_safety.faults(view, stop_safety.Action.REBUILD)}
    obstacles = stop_safety.obstacles(collect_servers(cluster), stop_safety.Action.REBUILD, server)
    if found := [problem for problem in obstacles if (problem.code, problem.server) not in known]:
        start(cluster, [server], options, lambda _: None)
        raise LocalError(
            f"server {server} was restarted with its data, because another went down meanwhile "
            f"({stop_safety.describe(found)}); rebuild one server at a time"
        )


def require_own_data(cluster: Cluster, server: int) -> None:
    """Raise LocalError if a stopped server's directory holds another server's data."""
    from qunfs.admin.disk_checks import require_own_disk

    # Read in a child process: the database may be so damaged that reading it crashes.
    with ProcessPoolExecutor(1, get_context("fork")) as child, suppress(BrokenProcessPool):
        try:
            child.submit(require_own_disk, cluster.data_directory(server), server).result()
        except StorageError as error:
            raise LocalError(str(error)) from error


def set_data_aside(cluster: Cluster, server: int) -> Path | None:
    """Set a stopped server's data aside.  Return the new path, or None if it had no data.  Raises LocalError."""
    from qunfs.server.store import set_aside

    data = cluster.data_directory(server)
    try:
        return set_aside(data) if lookups.exists(data) else None
    except StorageError as error:
        raise LocalError(str(error)) from error


class _RepairProgress:
    """The time at which a replica's repair of damaged objects has last advanced."""

    def __init__(self, now: float) -> None:
        self.advanced_at = now
        self.fetched_bytes = 0.0
        self._counters: list[float] = []

    def note(self, status: ReplicaStatus, now: float) -> None:
        """Compare a new status with the last one that has shown an advance."""
        counters = [status.count(name) for name in _ADVANCING]
        fetched_bytes = status.count("fetching_bytes")
        # A fetch that fails starts again from nothing, which is no advance.
        if counters != self._counters or fetched_bytes > self.fetched_bytes:
            self._counters = counters
            self.fetched_bytes = fetched_bytes
            self.advanced_at = now


async def await_ready(
    core: QuClient, quorums: QuorumSystem, server: int, show: Callable[[str], None]
) -> tuple[int, dict[int, int]]:
    """Wait until a server has rebuilt its data, and repair the half-updated objects that it cannot resolve by itself.

    Return the number of objects rebuilt, and for each client the number of objects with updates that it has abandoned.
    """
    rebuilt = 0
    heard_at = sound_at = trio.current_time()
    repair = _RepairProgress(heard_at)
    abandoned_records = AbandonedRecords(core, quorums)
    others = [other for other in range(quorums.n) if other != server]
    while True:
        answer = await core.server_status(server, SILENT_S_MAX)
        if answer is None:
            if trio.current_time() - heard_at > SILENT_S_MAX:
                raise LocalError(f"server {server} does not answer: start it, or see its log")
            await trio.sleep(LOOK_S)
            continue
        heard_at = trio.current_time()
        status = ReplicaStatus(answer)
        if status.has_deleted_files:
            raise LocalError(FILES_DELETED.format(server))

        if status.lacks_registers != "log damaged" or not status.is_ready:
            sound_at = heard_at
        may_heal = status.lacks_registers == "log damaged" and core.cluster.t and heard_at - sound_at <= SILENT_S_MAX
        damaged = int(status.count("damaged_objects"))
        if not status.is_ready:  # It is starting or rebuilding.
            rebuilt = max(rebuilt, int(status.count("objects_learnt")))
            show(progress(server, status))
            if status.count("learnt_part") == 1 and status.unsettled:  # Only the half-updated objects are left.
                await abandoned_records.examine(status.unsettled, others)
                await refresh(core, status.unsettled, lambda _done, _of: None)
        elif status.count("damaged_objects"):  # It serves, and repairs those from the others.
            repair.note(status, heard_at)
            if heard_at - repair.advanced_at > SILENT_S_MAX:
                lacking = await _lacking(core, others, status.unsettled)
                view = await trio.to_thread.run_sync(collect_servers, core.cluster, core.principal.name)
                remedy = _after_failed_repair(view, server, lacking)
                raise LocalError(f"server {server} cannot repair {counted(damaged, 'damaged object')}; {remedy}")
            checked = f"{status.count('objects_searched'):,.0f} objects checked"
            fetched = f"{repair.fetched_bytes / 1e6:,.1f} MB fetched"
            show(f"server {server} is repairing {counted(damaged, 'object')}: {checked}, {fetched}")
            with trio.move_on_after(SILENT_S_MAX):
                await refresh(core, status.unsettled, lambda _done, _of: None)
        elif status.lacks_registers is None:
            return rebuilt, abandoned_records.by_client()
        elif status.lacks_registers == "copying" or may_heal:
            show(f"server {server} {lack_of_registers(status)}")
        else:
            raise LocalError(f"server {server} {lack_of_registers(status)}")
        await trio.sleep(LOOK_S)


async def _lacking(core: QuClient, servers: list[int], objects: list[int]) -> list[int]:
    """Return the servers that say that they lack any of the objects."""
    lacking = []
    for server in servers if objects else ():
        reply = await core.ask(server, HistoryQuery(0, len(objects), tuple(objects)), _HISTORY_QUERY_S)
        if isinstance(reply, HistoryReply) and any(not history for _, history in reply.histories):
            lacking.append(server)
    return lacking


def _after_failed_repair(view: ClusterView, server: int, lacking: Collection[int]) -> str:
    """Return the remedy for a repair that does not advance.  ``lacking`` are the peers that lack the objects too."""
    cluster = view.cluster
    where = quoted(view.cluster.directory)
    ready = view.status.those(lambda one: one.is_ready)
    absent = [other for other in range(cluster.n) if other != server and other not in ready]
    obstacles = stop_safety.obstacles(view, stop_safety.Action.REBUILD, server)
    if len(lacking) >= cluster.t:
        if absent:
            return f"first bring back {named('server', absent)}; see: qunfs status {where}"
        # A peer that is cut off, or has a full disk or a wrong clock, may yet supply or repair the objects.
        if not (cluster.t and any(one.code.impact & VOTES for one in obstacles)):
            salvage = f"qunfs down {where} && qunfs dump {where} FILE --salvage"
            return f"too few servers have them, so salvage the rest: {salvage}"
    if obstacles:
        return f"first mend the others ({stop_safety.describe(obstacles)}); see: qunfs status {where}"
    return f"check its disk and its clock, then run: qunfs rebuild {where} --server {server} --from-nothing"


def require_may_fill(cluster: Cluster, server: int, client: str) -> None:
    """Raise LocalError unless a client can restore a rebuilt server's blocks."""
    if cluster.client(client).quota_bytes is not None:
        raise LocalError(f"its blocks would count against the quota of {client}: choose another client with --client")
    if processes.replica_pid(cluster, server) is not None:
        require_running(cluster, [server])
