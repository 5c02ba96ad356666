"""Crash a replica."""

import signal

from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError


def kill_replica(cluster: Cluster, server: int) -> None:
    """Kill a replica with SIGKILL, and wait until it is gone."""
    found = processes.replica(cluster, server)
    if found.pid is None:
        raise LocalError(f"server {server} does not run on this machine")
    processes.signal_daemon(found, signal.SIGKILL)
    processes.await_end([found], processes.STOP_SECONDS_MAX)
