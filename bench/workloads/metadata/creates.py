"""Measure concurrent file creation in one directory, both through a mount and directly against MetadataService."""

import os
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.bench.harness.clients import client_processes
from qunfs.bench.harness.cpu_usage import cpu_s
from qunfs.bench.harness.mounting import NOT_COUNTED, mounted_with, traffic
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import Figures, per, record
from qunfs.bench.harness.rounds import blamed_on, in_rounds, set_ratio
from qunfs.bench.harness.runs import OnProgress, Servers, Timing, loops, progress_of, sample_resources, undisturbed
from qunfs.bench.system import System
from qunfs.bench.workloads.metadata.creates_client import CreatesClientParameters
from qunfs.protocol.model.errors import LocalError

MODULE: Final = "qunfs.bench.workloads.metadata.creates_client"
DIRECT: Final = "direct"


class FileCreationBenchmark:
    """The file creation benchmark.  The system must be unmounted, and every run uses a new directory."""

    def __init__(
        self, system: System, servers: Servers, timing: Timing, step: OnProgress, on_progress: OnProgress
    ) -> None:
        self._system = system
        self._servers = servers
        self._timing = timing
        self._step = step
        self._on_progress = on_progress
        self._created: dict[str, int] = {}
        """Map from directory name to the number of files that were created in it."""

    def in_turns(self, variants: Mapping[str, str], counts: Sequence[int]) -> list[Figures]:
        """Return a result for each number of clients with each set of mount options, and without a mount ("direct").

        ``variants`` maps names to mount options.  Raises LocalError.
        """
        ways = {**variants, DIRECT: None}
        turns = [(variant, partial(self._turn, variant, options, counts)) for variant, options in ways.items()]
        records = in_rounds(self._timing.repeat, turns, self._step)
        self._check()
        return records

    def _turn(self, variant: str, options: str | None, counts: Sequence[int], number: int) -> list[Figures]:
        records: list[Figures] = []
        for count in counts:
            self._step(f"{variant}, creates by {count}, round {number} of {self._timing.repeat}")
            if options is None:
                once = partial(self._direct, count)
                processes = 1
            else:
                once = partial(self._mounted, count, options)
                processes = count
            run = undisturbed(once, self._timing.attempts, self._on_progress)
            set_ratio("speedup", run, records[0] if records else run)
            load = {"clients": count, "processes": processes}
            config = configuration(self._system, "creates", operation="create", variant=variant, **load)
            records.append(record(config, [run]))
        return records

    def _direct(self, count: int) -> Figures:
        name = secrets.token_hex(8)
        return self._run(name, [CreatesClientParameters(name, str(self._system.cluster.directory), count)])

    def _mounted(self, count: int, options: str) -> Figures:
        """Run ``count`` processes that create files through a mount.

        The processes cannot see the mount's requests.  Traffic and the mount's CPU time are therefore measured here,
        over the whole run including the warm-up.
        """
        directory = self._system.mountpoint / secrets.token_hex(8)
        servers = self._servers
        with mounted_with(self._system, options) as serving:
            directory.mkdir()
            before = sample_resources(servers.pids(), servers.ask())
            before_s = sum(map(cpu_s, serving))
            figures = self._run(directory.name, [CreatesClientParameters(str(directory))] * count, serving)
            sync_directory(directory)
            totals = traffic(before, sample_resources(servers.pids(), servers.ask()), servers.q)
            totals["client_cpu_us"] = (sum(map(cpu_s, serving)) - before_s) * 1e6
        costs = {f"{name}_per_op": per(total, self._created[directory.name]) for name, total in totals.items()}
        return {**figures, **costs, **NOT_COUNTED}

    def _run(self, name: str, tasks: Sequence[CreatesClientParameters], serving: Sequence[int] = ()) -> Figures:
        on_progress = progress_of("creates", self._timing, self._on_progress)
        with client_processes(MODULE, [asdict(task) for task in tasks], self._system.scratch) as clients:
            figures, ended = loops(self._servers, clients, self._timing, on_progress, serving)
        self._created[name] = ended.done
        return figures

    def _check(self) -> None:
        self._step("counting the names through a new mount")
        with blamed_on("the final check"), mounted_with(self._system, ""):
            for name, created in self._created.items():
                listed = len(os.listdir(self._system.mountpoint / name))
                if listed != created:
                    raise LocalError(f"a directory lists {listed} names after {created} creates")
