"""Pass the order for a drill to a replica on this machine: a file in ``DIR/run``, and then SIGUSR2.

The replica reads the file only on that signal, so only someone who could kill it can start a drill.

In a *drill*, an operator makes one replica faulty for a while with ``qunfs drill``, to see the cluster tolerate it.
:mod:`qunfs.server.drill` is the replica's side.
"""

import signal
import time
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import msgspec

from qunfs.base import lookups, records
from qunfs.base.paths import give_to_owner, read_small, write_draft
from qunfs.host import directory_tracking, processes
from qunfs.host.drill_faults import SECONDS_MAX, Fault
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.cluster import Cluster

ANNOUNCED: Final = "announced"
"""The first stage of every drill.  The replica shows it in its status, but still behaves."""
_TAKE_S: Final = 10.0
"""Timeout for the replica to read and delete the order."""


class Order(NamedTuple):
    """A stage of a drill, which is ANNOUNCED or a Fault, and how long it lasts."""

    stage: str
    seconds: Annotated[float, msgspec.Meta(ge=0, le=SECONDS_MAX)] = 0.0


def send(cluster: Cluster, server: int, pid: int, order: Order) -> None:
    """Give an order to a replica's process, and wait until it has taken it.  Raises LocalError or OSError."""
    if processes.replica_pid(cluster, server) != pid:
        raise LocalError(f"server {server} has stopped or restarted, which ends a drill")
    path = _path(cluster, server)
    try:
        write_draft(path, records.save(order).decode())
        give_to_owner(path)
        processes.send_signal(pid, signal.SIGUSR2)
        end = time.monotonic() + _TAKE_S
        while lookups.exists(path):
            if time.monotonic() > end:
                raise LocalError(f"server {server} does not react: see {processes.server_log(cluster, server)}")
            time.sleep(processes.POLL_SECONDS)
    finally:
        path.unlink(missing_ok=True)


def take(cluster: Cluster, server: int) -> Order | None:
    """Return and delete this replica's order.  Return None if there is no valid one."""
    path = _path(cluster, server)
    try:
        order = records.load(Order, read_small(path))
        path.unlink()
    except OSError, records.BadRecord:
        return None
    return order if order.stage in (ANNOUNCED, *Fault) else None


def _path(cluster: Cluster, server: int) -> Path:
    return directory_tracking.now(cluster.run_directory) / f"drill-{cluster.label(server)}.json"
