"""Start and watch a drill, in which one server of this machine is faulty on purpose.

A drill uses up one of the faults that the cluster tolerates, so it is checked like stopping a server.  It begins in two
stages: the replica first announces it in its status, and misbehaves only after a second check.  The check is repeated
while the drill lasts, since a real fault may occur meanwhile.

Of two machines that start a drill at once, at least one sees the other.  A lie needs a spare b, because two liars would
tell the same lie, and with b = 1 be believed.

A drill restarts nothing.  The server keeps its options, its block server and its supervisor, and can end the drill by
its own clock.  The demo does not use drills, because it really kills its servers, and b of them at once.
"""

import time
from collections.abc import Callable, Iterable
from typing import Final

from qunfs.admin.health import replicas, stop_safety
from qunfs.admin.health.codes import Code, Problem
from qunfs.admin.health.collect import collect, collect_servers
from qunfs.admin.health.problems import problems
from qunfs.admin.health.view import ClusterView
from qunfs.base.formatting import named
from qunfs.cluster import Cluster
from qunfs.host import drill_orders, processes
from qunfs.host.drill_faults import Fault
from qunfs.host.drill_orders import ANNOUNCED, Order
from qunfs.protocol.model.errors import LocalError

_ANNOUNCED_S: Final = 20.0
"""Time for which a replica announces a drill.  The second check must end within it."""
_CHECK_EVERY_S: Final = 2.0
_UNFINISHED: Final = (Code.SERVER_IN_DRILL, Code.TYPES_DIFFER)
"""Other work, during which no drill may run."""
_LYING: Final = (Code.SERVER_LIES, Code.SERVER_ACCUSED, Code.BLOCK_SERVER_ACCUSED)


def obstacle(view: ClusterView, server: int | None, fault: Fault) -> str:
    """Return why the cluster cannot spare a server (any, if None) for a fault, or "" if it can."""
    cluster = view.cluster
    if fault is Fault.LIE and not cluster.b:
        return "with b=0, clients would believe a lie"
    if not cluster.t:
        return "with t=0, every operation needs every server"
    if cluster.resize is not None:
        return "a resize is under way"
    if replicas.is_upgrading(view.status):
        return "an upgrade is unfinished"
    found = problems(view)
    unfinished = [problem for problem in found if problem.code in _UNFINISHED and problem.server != server]
    if blocking := unfinished or stop_safety.obstacles(view, stop_safety.Action.STOP, server):
        return stop_safety.describe(blocking)
    if fault is Fault.LIE:
        liars = possible_liars(view.status, found) - {server}
        if len(liars) >= cluster.b:
            return f"b={cluster.b} allows no more liars: first mend {named('server', sorted(liars))}"
    return ""


def possible_liars(status: replicas.ClusterStatus, found: Iterable[Problem]) -> set[int]:
    """Return the servers that count against b, the number of liars that the cluster tolerates.

    That includes a silent server unless it refuses connections, because it may be running and lying in a drill.
    """
    accused = [problem.server for problem in found if problem.code in _LYING and problem.server is not None]
    unknown = [server for server in status.silent() if status.cause(server) != replicas.REFUSED]
    return {*accused, *unknown, *status.those(lambda one: one.drill_lies)}


def drill_pid(view: ClusterView, server: int) -> int:
    """Return the pid of a server of this machine that is ready for a drill.  Raises LocalError."""
    found = processes.replica(view.cluster, server)
    pid = found.pid
    replica = view.status.replicas.get(server)
    if not pid:
        raise LocalError(f"server {server} does not run on this machine: run this where it does; see: qunfs status DIR")
    # SIGUSR2 kills a process that has no handler yet, so the status must be from this one, not from its predecessor.
    if replica is None or not replica.is_ready or replica.count("pid") != found.record.pid:
        raise LocalError(f"server {server} is not ready; see: qunfs status DIR")
    return pid


def require(view: ClusterView, server: int, fault: Fault, stage: str = "") -> int:
    """Return the pid of a server if the cluster can spare it for ``fault``.  Otherwise raise LocalError.

    ``stage`` is the drill state that the replica must report: none for the first check, and ANNOUNCED for the second.
    """
    pid = drill_pid(view, server)
    why = obstacle(view, server, fault)
    if view.status.replicas[server].drill != stage:
        why = "the check has taken too long" if stage else "it is in a drill already"
    if why:
        raise LocalError(f"no drill on server {server}: {why}; see: qunfs status DIR")
    return pid


def _collect_for(cluster: Cluster, client: str | None, fault: Fault) -> ClusterView:
    """Collect the view that shows whether a fault is safe.  For a lie, it includes other machines' accusations."""
    if fault is Fault.LIE:
        return collect(cluster, client)
    return collect_servers(cluster, client)


def begin(cluster: Cluster, client: str | None, server: int, fault: Fault, seconds: float) -> int:
    """Make a server faulty for some time, and return its pid.  Raises LocalError if it cannot be spared."""
    with processes.maintenance_lock(cluster):
        pid = require(_collect_for(cluster, client, fault), server, fault)
        drill_orders.send(cluster, server, pid, Order(ANNOUNCED, _ANNOUNCED_S))
        try:
            # Commands on several machines may all pass the first check, but the last to announce sees the others.
            require(collect_servers(cluster, client), server, fault, ANNOUNCED)
            drill_orders.send(cluster, server, pid, Order(fault, seconds))
        except BaseException:
            end(cluster, server, pid)
            raise
    return pid


def watch(
    cluster: Cluster, client: str | None, server: int, fault: Fault, seconds: float, is_done: Callable[[], bool]
) -> str:
    """Wait until the time is up or ``is_done``.  Return earlier, with the reason, if the drill cannot go on."""
    end_at = time.monotonic() + seconds
    check_at = time.monotonic() + _CHECK_EVERY_S
    while time.monotonic() < end_at and not is_done():
        if check_at < time.monotonic() < end_at - _CHECK_EVERY_S:
            view = _collect_for(cluster, client, fault)
            if why := obstacle(view, server, fault):
                return why
            if (
                server in view.status.those(lambda one: one.drill != fault)
                and time.monotonic() < end_at - _CHECK_EVERY_S
            ):
                return f"server {server} was restarted, or told to stop it"
            check_at = time.monotonic() + _CHECK_EVERY_S
        time.sleep(processes.POLL_SECONDS)
    return ""


def end(cluster: Cluster, server: int, pid: int) -> None:
    """End a server's drill.  If the process ``pid`` is gone, the drill has ended with it."""
    if processes.replica_pid(cluster, server) == pid:
        drill_orders.send(cluster, server, pid, Order(Fault.STOP))
