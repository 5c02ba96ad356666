"""Run the NFS server comparison: each round restarts every server and measures all operations and client counts.

nfs-ganesha exports the FUSE passthrough.  Both NFS servers answer GETATTR from memory.  Both get the same small client,
which caches only handles and syncs every write.
"""

import itertools
import os
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.bench.harness.clients import ClientProcessGroup, client_processes
from qunfs.bench.harness.cpu_usage import cpu_s
from qunfs.bench.harness.mounting import NOT_COUNTED, NoServers, mounted_with, traffic
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import WITHOUT_SERVERS, Figures, per, record
from qunfs.bench.harness.rounds import blamed_on, in_rounds, set_ratio
from qunfs.bench.harness.runs import OnProgress, Servers, Timing, loops, progress_of, sample_resources, undisturbed
from qunfs.bench.system import System
from qunfs.bench.workloads.nfs_server import launchers
from qunfs.bench.workloads.nfs_server.client import Job, opened
from qunfs.bench.workloads.nfs_server.launchers import RunningServer
from qunfs.bench.workloads.nfs_server.workloads import Directory, check

MODULE: Final = "qunfs.bench.workloads.nfs_server.client"
GANESHA: Final = "ganesha"
VARIANTS: Final = {"nfs": launchers.nfs, GANESHA: launchers.ganesha, "fuse": launchers.fuse}
OPERATIONS: Final = ("getattr", "create", "transaction")
SETTLING_UPDATES: Final = 32
"""Number of warm-up creates: enough for ``qunfs nfs`` to acquire its lease and use delegations in the first run."""
PREPARE_SECONDS_MAX: Final = 600.0

Runs = dict[tuple[str, int], Figures]
"""One server's results in one round, by operation and number of clients."""


class NfsServerBenchmark:
    """The NFS server benchmark.  The system must be unmounted; ``files`` is PostMark's file count over all clients."""

    def __init__(
        self, system: System, servers: Servers, timing: Timing, files: int, step: OnProgress, on_progress: OnProgress
    ) -> None:
        self._system = system
        self._servers = servers
        self._timing = timing
        self._files = files
        self._step = step
        self._on_progress = on_progress
        self._expected: dict[Path, dict[str, int]] = {}
        """Map from each run's directory to the names and sizes of the files that it must contain."""

    def in_turns(self, variants: Sequence[str], counts: Sequence[int]) -> list[Figures]:
        """Return a record for each operation, number of clients and server variant.  Raises LocalError."""
        self._step("starting the clients")
        tasks = [{"number": number} for number in range(max(counts))]
        with client_processes(MODULE, tasks, self._system.scratch) as clients:
            groups = {count: clients.first(count) for count in counts}
            turns = [(variant, partial(self._turn, variant, groups)) for variant in variants]
            records = in_rounds(self._timing.repeat, turns, self._step, _set_shares)
        self._check()
        return sorted(
            records, key=lambda result: (OPERATIONS.index(result["operation"]), counts.index(result["clients"]))
        )

    def _turn(self, variant: str, groups: Mapping[int, ClientProcessGroup], number: int) -> list[Figures]:
        """Start one kind of server, and measure every operation with every number of clients."""
        runs: Runs = {}
        home = f"{variant}-{number}"
        with VARIANTS[variant](self._system) as serving, opened(serving.address, serving.top) as directory:
            directory.mkdir(home)
            directory.enter(home)
            for name in range(SETTLING_UPDATES):
                directory.create(str(name), b"")
            for operation, count in itertools.product(OPERATIONS, groups):
                self._step(f"{variant}, {operation} by {count}, round {number} of {self._timing.repeat}")
                once = partial(self._run, variant, serving, directory, home, operation, groups[count])
                runs[operation, count] = undisturbed(once, self._timing.attempts, self._on_progress)
        for (operation, _), run in runs.items():
            set_ratio("speedup", run, runs[operation, min(groups)])
        return [self._record(variant, operation, count, run) for (operation, count), run in runs.items()]

    def _run(
        self,
        variant: str,
        serving: RunningServer,
        directory: Directory,
        home: str,
        operation: str,
        clients: ClientProcessGroup,
    ) -> Figures:
        """Measure one run in a new directory.

        The clients cannot see the requests to the replicas.  Traffic and the server's CPU time are therefore measured
        here, over the whole run including the warm-up.
        """
        is_ours = variant != GANESHA
        name = secrets.token_hex(8)
        servers = self._servers if is_ours else NoServers()
        job = Job(serving.address, serving.top, f"{home}/{name}", operation, max(1, self._files // len(clients.pids)))
        directory.mkdir(name)
        clients.ask(asdict(job), PREPARE_SECONDS_MAX)
        if operation == "transaction":
            os.sync()  # Flush earlier writes, so that this run's stable writes do not wait for them.

        on_progress = progress_of(operation, self._timing, self._on_progress)
        before = sample_resources(servers.pids(), servers.ask())
        before_s = sum(map(cpu_s, serving.pids))
        figures, ended = loops(servers, clients, self._timing, on_progress, serving.pids)
        totals = traffic(before, sample_resources(servers.pids(), servers.ask()), servers.q)
        totals["serving_cpu_us"] = (sum(map(cpu_s, serving.pids)) - before_s) * 1e6

        reports = clients.ask({})
        top = self._system.mountpoint if is_ours else launchers.beneath_ganesha(self._system)
        self._expected[top / job.directory] = {
            file: size for report in reports for file, size in report["sizes"].items()
        }
        costs = {f"{what}_per_op": per(total, ended.done) for what, total in totals.items()}
        grouped = per(sum(report["updates"] for report in reports), totals["round_trips"]) or None
        return {**figures, **costs, **NOT_COUNTED, "updates_per_round_trip": grouped}

    def _record(self, variant: str, operation: str, count: int, run: Figures) -> Figures:
        load = {"clients": count, "processes": count, "files": self._files if operation == "transaction" else None}
        config = configuration(self._system, "nfs-server", operation=operation, variant=variant, **load)
        return record(config | WITHOUT_SERVERS if variant == GANESHA else config, [run])

    def _check(self) -> None:
        self._step("checking names and contents")
        with blamed_on("the final check"), mounted_with(self._system, ""):
            for directory, sizes in self._expected.items():
                check(directory, sizes)


def _set_shares(records: Sequence[Figures]) -> None:
    """Add to each ``qunfs nfs`` run its throughput relative to each other server under the same load."""
    ours = {
        (result["operation"], result["clients"]): result["runs"][0] for result in records if result["variant"] == "nfs"
    }
    for other in records:
        if other["variant"] != "nfs":
            set_ratio(f"share_of_{other['variant']}", ours[other["operation"], other["clients"]], other)
