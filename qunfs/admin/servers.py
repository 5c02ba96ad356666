"""Find and stop this machine's servers, and start and stop the upkeep process (gc, scrub, snapshots) beside them.

If the cluster's systemd units are installed, systemd is asked to do it.  Otherwise the processes are spawned directly.
"""

import fcntl
import os
import signal
from collections.abc import Callable, Sequence
from pathlib import Path

from qunfs.admin.health.replicas import has_data
from qunfs.admin.metrics import address
from qunfs.base.formatting import counted
from qunfs.base.open_files import open_files
from qunfs.base.own_code import python_command
from qunfs.base.paths import open_log
from qunfs.cluster import Cluster
from qunfs.host import lock_files, processes, systemd_units
from qunfs.host.daemon_records import Daemon
from qunfs.maintenance.upkeep.schedule import upkeep_client_here
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError

_UPKEEP = "qunfs.daemons.upkeep_process"
_ORPHAN_S = 5.0
"""Time for the block server of a killed replica to end, which the kernel sees to."""


def running_here(cluster: Cluster) -> list[int]:
    """Return the replicas that have a process on this machine."""
    pids = {server: processes.replica_pid(cluster, server) for server in range(cluster.n)}
    return [server for server, pid in pids.items() if pid or (pid == 0 and cluster.is_here(server))]


def of_this_machine(cluster: Cluster) -> tuple[list[int], list[int]]:
    """Return this machine's replicas, and the subset that is running.  Raises LocalError if it has no replicas."""
    running = running_here(cluster)
    here = [server for server in range(cluster.n) if server in running or cluster.is_here(server)]
    if not here and cluster.uses_cards:
        raise LocalError(
            f"{cluster.directory}: no replica's keys are installed here; where a server's card was made, run: "
            "qunfs accept REMOTE_DIR FILE && qunfs up REMOTE_DIR"
        )
    if not here:
        raise LocalError(
            f"{cluster.directory}: no replica's keys are on this machine: bring its directory servers/I here, or use "
            "up on the machines that have them; if the keys are here and the address is not, give --listen"
        )
    return here, running


def start_upkeep(cluster: Cluster, metrics: str | None = None) -> str | None:
    """Start the upkeep process (gc, scrub and snapshots), unless it is running or file contents are not replicated.

    Return a warning if it cannot start.  It serves its metrics on the port that follows the replicas' metrics ports.
    """
    if not cluster.replicates_contents:
        return None
    client = upkeep_client_here(cluster)
    if client is None:
        return "gc and scrub need a client that may act for root; on a machine that has one: qunfs upkeep REMOTE_DIR"
    try:
        if not systemd_units.are_installed(cluster):
            _spawn_upkeep(cluster, client, "" if metrics is None else _upkeep_metrics_address(cluster, metrics))
        elif not systemd_units.control_upkeep(cluster, "start"):
            command = f"qunfs deploy systemd DIR -o {systemd_units.FOLDER} --force"
            return f"gc and scrub have no systemd unit; write it with: {command}"
    except (OSError, LocalError) as error:
        return f"gc and scrub will not run: {error}"
    return None


def stop_here(
    cluster: Cluster | None, unrecorded: Sequence[Daemon], confirm: Callable[[str, str], None]
) -> list[dict[int, bool]]:
    """Stop this machine's replicas and upkeep.  Raises LocalError unless all their locks are free at the end.

    ``cluster`` is None if its directory is gone, and ``unrecorded`` are the daemons whose records were deleted.  If
    data may be lost, ``confirm`` first gets the loss and the way to avoid it.  Return a map for each set of servers,
    from each replica that ran to whether it needed SIGKILL.
    """
    sets = cluster.sets() if cluster else ()
    at_risk = {replica.pid for replica in unrecorded if has_lost_files(replica)}
    for one in sets:
        for server in running_here(one):
            replica = processes.replica(one, server)
            if has_lost_files(replica) or (replica.state.is_listening and not has_data(one, server)):
                at_risk.add(replica.pid)
    if at_risk:
        loss = f"files of {counted(len(at_risk), 'running replica')} were deleted or moved to another disk"
        confirm(f"{loss}, so a stop may lose data", "to save it first, run qunfs dump where a client's keys are")
    if cluster is not None and upkeep_pid(cluster) != 0:  # Else the last check fails, after the rest has stopped.
        stop_upkeep(cluster)
    stopped = [systemd_units.stop(one, range(one.n)) for one in sets]
    processes.end_all([daemon for daemon in unrecorded if lock_files.again(daemon.state).pid])
    for one in sets:
        _require_stopped(one)
    return stopped


def has_lost_files(replica: Daemon) -> bool:
    """Return whether a replica's data is gone.  It may take a second to notice that, so look at its open files too."""
    targets = (target for _, target in open_files(replica.pid or 0))
    return replica.record.files_gone or any(target.endswith(f"/owner.lock{lock_files.DELETED}") for target in targets)


def _require_stopped(cluster: Cluster) -> None:
    """Raise LocalError unless the locks of all daemons but the mounts are free."""
    servers = range(cluster.n)
    processes.await_end([processes.block_server(cluster, server) for server in servers], _ORPHAN_S)
    found = [find(cluster, server) for find in (processes.replica, processes.block_server) for server in servers]
    for daemon in (*found, processes.upkeep(cluster)):
        processes.require_in_reach(daemon)
        if daemon.pid is not None:
            name = daemon.state.path.stem
            raise LocalError(f"{name} still runs, as process {daemon.pid}; stop the program that starts it")
    for server in filter(cluster.is_here, servers):
        # Without its record, a replica can be found only by its own user, and in its own container.
        if not found[server].state.is_padded and _may_be_locked(cluster.data_directory(server) / "owner.lock"):
            raise LocalError(f"server {server} has no record, and may be running; run this as its user, where it runs")


def _may_be_locked(path: Path) -> bool:
    """Return whether a process holds a flock(2) on a file, or this user cannot tell."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError | PermissionError)
    return False


def stop_upkeep(cluster: Cluster) -> None:
    """Stop upkeep, and wait until it has exited.  Raises LocalError."""
    systemd_units.control_upkeep(cluster, "stop")
    found = processes.upkeep(cluster)
    processes.require_in_reach(found)
    if found.pid is not None:
        # Kill its children too.  A gc, scrub or snapshot may safely be interrupted at any point.
        processes.send_signal(-found.pid, signal.SIGKILL)
        processes.await_end([found], processes.STOP_SECONDS_MAX)


def restart_upkeep(cluster: Cluster) -> None:
    """Restart upkeep with the same options, if it is running.  Raises LocalError."""
    if systemd_units.are_installed(cluster):
        systemd_units.control_upkeep(cluster, "try-restart")
    elif (found := processes.upkeep(cluster)).pid is not None:
        stop_upkeep(cluster)
        if found.record.launch:
            _spawn_upkeep(cluster, *found.record.launch[-2:])
        else:  # Its disk was too full for the record.
            start_upkeep(cluster)


def upkeep_pid(cluster: Cluster) -> int | None:
    """Return the pid of the upkeep process that :func:`start_upkeep` spawned, or None if it is not running."""
    return processes.upkeep(cluster).pid


def _spawn_upkeep(cluster: Cluster, client: str, metrics: str) -> None:
    """Spawn upkeep unless it runs, and wait for its lock, so that ``qunfs down`` finds it.  Raises LocalError."""
    if upkeep_pid(cluster) is not None:
        return
    path = processes.log_directory(cluster) / "upkeep.log"
    with open_log(path) as log:
        pid = processes.detached(python_command(_UPKEEP, str(cluster.directory), client, metrics), log)
    if not processes.await_lock(pid, lambda: processes.upkeep(cluster)) and upkeep_pid(cluster) is None:
        raise LocalError(processes.tail_of(path))


def _upkeep_metrics_address(cluster: Cluster, metrics: str) -> str:
    """Return the address for upkeep's metrics, whose port follows those of the replicas."""
    host, port = address.parse(metrics.removesuffix("+") + "+", cluster.n)
    return format_address(host, port)
