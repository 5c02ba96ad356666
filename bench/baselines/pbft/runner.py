"""Run the counter benchmark on PBFT, with the same harness and result format as ``qunfs bench counter``."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from qunfs.bench.baselines.pbft import driver, keys
from qunfs.bench.baselines.pbft.core.tuning import DEFAULT_TUNING
from qunfs.bench.baselines.pbft.loops import PbftClientParameters
from qunfs.bench.harness.clients import client_processes
from qunfs.bench.harness.replicas import ReplicaMonitor, observed
from qunfs.bench.harness.result_format import Figures, record
from qunfs.bench.harness.runs import OnProgress, Timing, loops, progress_of, repeated
from qunfs.bench.harness.servers import Counters
from qunfs.bench.system import System, storage_of, temporary_directory
from qunfs.bench.workloads.counters.counter import Load, checked
from qunfs.host import processes
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError

SERVE: Final = "qunfs.bench.baselines.pbft.serve"
CLIENT: Final = "qunfs.bench.baselines.pbft.loops"
LABEL: Final = "failure-free"
"""Label on every PBFT result record, as a reminder that only the failure-free case is implemented."""
MEET_SECONDS_MAX: Final = 60.0


@contextlib.contextmanager
def temporary_group(
    faults: int, durability: str, where: Path | None, on_progress: OnProgress, *, clients: int = 16
) -> Iterator[ReplicaMonitor]:
    """Start a temporary cluster of 3f+1 PBFT replicas, and yield it once they are all connected.  Remove it on exit."""
    with temporary_directory(where, on_progress) as directory:
        mountpoint = directory / "mnt"
        scratch = directory / "scratch"
        scratch.mkdir()
        on_progress("making keys and certificates")
        cluster = keys.create(directory / "cluster", faults, clients)
        on_progress(f"starting the replicas, {cluster.n} of them")
        system = System(directory, cluster, mountpoint, scratch, durability)
        processes.start_and_wait(cluster, range(cluster.n), system.arguments, module=SERVE)
        with observed(system, driver.open_client(cluster)) as replicas:
            _wait_connected(replicas)
            replicas.q = replicas.n  # In PBFT, all replicas handle each operation.
            yield replicas


def _wait_connected(replicas: ReplicaMonitor) -> None:
    end = time.monotonic() + MEET_SECONDS_MAX
    while True:
        statuses = replicas.ask()
        if all(status is not None and status["replicas_connected"] == replicas.n - 1 for status in statuses):
            return
        if time.monotonic() > end:
            raise LocalError(f"the replicas have not connected to each other after {MEET_SECONDS_MAX:.0f} s")
        time.sleep(0.1)


def measure(group: ReplicaMonitor, load: Load, timing: Timing, on_progress: OnProgress) -> Figures:
    """Run a counter workload on a PBFT cluster, and return the result record."""
    what = f"PBFT, f={group.system.cluster.t}, {load.clients} clients, {load.operation}"
    on_progress(f"{what}: starting")
    with client_processes(CLIENT, [asdict(task) for task in _tasks(group, load)], group.system.scratch) as clients:

        def once(number: int) -> Figures:
            on_second = progress_of(f"{what}, run {number} of {timing.repeat}", timing, on_progress)
            before = group.ask()
            figures = checked(group, load, _counters(load), lambda: loops(group, clients, timing, on_second))
            return {**figures, **_agreement(before, group.ask())}

        runs = repeated(once, timing.repeat, timing.attempts, on_progress)
    return record(_configuration(group, load), runs, label=LABEL, tuning=asdict(DEFAULT_TUNING))


def _counters(load: Load) -> list[int]:
    return load.deal(range(FIRST_COUNTER, FIRST_COUNTER + load.counter_count))


def _tasks(group: ReplicaMonitor, load: Load) -> list[PbftClientParameters]:
    """Divide the simulated clients among the client processes, and return each process's parameters."""
    counters = _counters(load)
    cluster = group.system.cluster
    count = load.process_count
    if count >= len(cluster.clients):  # The first client name is reserved for the client that monitors the replicas.
        raise LocalError(
            f"{count} client processes need {count + 1} client names, but there are {len(cluster.clients)}"
        )
    shares = [tuple(counters[first::count]) for first in range(count)]
    # No name is used twice, because replicas reply on a client's newest connection.
    names = [client.name for client in reversed(cluster.clients[1:])]
    return [
        PbftClientParameters(str(cluster.directory), names[i], share, load.operation, load.own_names(names, i))
        for i, share in enumerate(shares)
    ]


def _configuration(group: ReplicaMonitor, load: Load) -> Figures:
    cluster = group.system.cluster
    return {
        "workload": "pbft",
        "operation": load.operation,
        "variant": load.variant,
        "b": cluster.t,
        "t": cluster.t,
        "n": cluster.n,
        "q": cluster.quorums.q,
        "clients": load.clients,
        "processes": load.process_count,
        "connections": load.connection_count,
        "durability": group.system.durability,
        **storage_of(group.system.directory),
    }


def _agreement(before: Sequence[Counters | None], after: Sequence[Counters | None]) -> Figures:
    """Return batching statistics from the primary's counters over a whole run, including the warm-up.

    Also return the total number of STATUS broadcasts by all replicas since they started.
    """
    if before[0] is None or after[0] is None:
        return {}
    early = before[0]["agreement"]
    late = after[0]["agreement"]

    def grown(name: str) -> float:
        return float(late.get(name, 0) - early.get(name, 0))

    batches = grown("batches")
    messages = float(after[0]["messages"] - before[0]["messages"])
    statuses = sum(status["agreement"].get("statuses", 0) for status in after if status is not None)
    figures: dict[str, Any] = {
        "requests_per_batch": round(grown("requests") / batches, 2) if batches else 0.0,
        "messages_to_primary_per_batch": round(messages / batches, 2) if batches else 0.0,
        "statuses": statuses,
    }
    return figures
