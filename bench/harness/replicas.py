"""Monitor a cluster's replicas during a benchmark: find their PIDs and fetch their status counters."""

from pathlib import Path
from typing import Any

from qunfs.admin.health import status_queries
from qunfs.bench.cells.monitor import ANSWER_SECONDS_MAX, ReplicaMonitor, observed
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.system import System, storage_of
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.host import processes

__all__ = ["ReplicaMonitor", "ask_all", "configuration", "observed", "running_pids"]


async def ask_all(core: QuClient, n: int, seconds_max: float = ANSWER_SECONDS_MAX) -> list[dict[str, Any] | None]:
    """Return each replica's status counters, or None for a replica that does not reply in time."""
    return await status_queries.answers_of(core, range(n), seconds_max)


def configuration(system: System, workload: str, **more: object) -> Figures:
    """Return the configuration fields of a result record for a workload on this cluster."""
    quorums = system.cluster.quorums
    levels = {"b": quorums.b, "t": quorums.t, "n": quorums.n, "q": quorums.q}
    return {
        "workload": workload,
        "operation": "",
        "variant": "normal",
        **levels,
        "contents": "replicated" if system.cluster.replicates_contents else "local",
        "delay_ms": system.delay_ms,
        "cluster": None if system.is_temporary else str(system.cluster.directory),
        **_storage(system),
        **more,
        "durability": system.durability,
    }


def _storage(system: System) -> Figures:
    """Describe the file system under the servers' data, which is unknown if they are on other machines."""
    places = filter(Path.exists, map(system.cluster.data_directory, range(system.cluster.n)))
    return next(map(storage_of, places), {"file_system": None, "in_memory": None, "has_journal": None})


def running_pids(cluster: Cluster) -> list[int]:
    """Return the PIDs of the cluster's running replicas."""
    return [pid for server in range(cluster.n) if (pid := processes.replica_pid(cluster, server)) is not None]
