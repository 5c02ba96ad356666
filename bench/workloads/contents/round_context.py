"""The clusters and timing helpers for one round of the contents benchmark.

Each round starts new clusters, so that it inherits no garbage blocks from earlier rounds.
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.harness.cpu_usage import cpu_s, foreign, sample_cpu
from qunfs.bench.harness.result_format import FOREIGN_MAX, MEASURED, Figures, per, record, significant
from qunfs.bench.harness.rounds import set_ratio
from qunfs.bench.system import System, mount, processes_of, storage_of, temporary_system, unmount
from qunfs.bench.workloads.contents import files


@dataclass(frozen=True, slots=True)
class ContentsPlan:
    """The benchmark's parameters, which are the same in every round."""

    b: int
    durability: str
    files: int
    transactions: int
    """PostMark's number of transactions, and also the number of small writes in the part "room"."""
    file_mib: int
    """Size of the large file that most parts use."""
    stream_mib: int
    """Size of the file that the part "memory" writes."""
    against: str | None
    """Path of the other qunfs executable that the part "against" runs."""

    @property
    def copies(self) -> int:
        """Number of copies of each block: t+b+1, for t faulty and b Byzantine servers tolerated.  Here t equals b."""
        return 2 * self.b + 1


@dataclass
class RoundContext:
    """The resources of one round.  Clusters start on first use, and stop when ``stack`` is closed."""

    plan: ContentsPlan
    number: int
    """The round's number, from 1."""
    directory: Path
    stack: contextlib.ExitStack
    step: Callable[[str], object]
    progress: Callable[[str], object]

    @cached_property
    def replicated(self) -> System:
        """A mounted cluster that stores file contents on its block servers."""
        return self._system("replicated")

    @cached_property
    def local(self) -> System:
        """A mounted cluster that leaves file contents on the client's disk."""
        return self._system("local")

    @cached_property
    def pieces(self) -> list[bytes]:
        """The data of the large file, in chunks of 1 MiB."""
        return list(files.noise(self.plan.file_mib))

    def _system(self, contents: str) -> System:
        self.step(f"starting a cluster with {contents} contents")
        starting = temporary_system(self.plan.b, self.plan.durability, self.directory, contents=contents)
        system = self.stack.enter_context(starting)
        self.stack.enter_context(checked_run(system.mountpoint))
        return system

    def large_file(self, system: System) -> Path:
        """Return the path of the large file on a system's mount, writing the file first if it does not exist."""
        path = system.mountpoint / "large"
        if not path.exists():
            files.write(path, self.pieces)
        return path

    @contextlib.contextmanager
    def other_mount(self, options: str = "") -> Iterator[Path]:
        """Mount the cluster with replicated contents as a second client, and yield the mount point."""
        other = replace(self.replicated, mountpoint=self.replicated.directory / "other")
        other.mountpoint.mkdir(exist_ok=True)
        mount(other, options, other.cluster.clients[1].name)
        with checked_run(other.mountpoint):
            yield other.mountpoint
        unmount(other)

    def timed(self, operations: int, work: Callable[[], object]) -> Figures:
        """Run ``work`` once, and return its speed and CPU costs.

        CPU time of the mounts and of this process counts as client time.  The clusters' other processes count as
        servers.
        """
        os.sync()
        pids = processes_of(self.directory)
        mounted = processes_of(self.directory, "mount")
        used_s = {pid: cpu_s(pid) for pid in pids}
        before = sample_cpu(pids)
        own_s = time.process_time()
        began = time.monotonic()
        work()
        seconds = time.monotonic() - began
        own_s = time.process_time() - own_s
        others = foreign(before, sample_cpu(pids))
        used_s = {pid: max(0.0, cpu_s(pid) - used) for pid, used in used_s.items()}
        mounts_s = sum(used_s.pop(pid, 0.0) for pid in mounted)
        return {
            "seconds": significant(seconds),
            "operations": operations,
            "ops_per_s": per(operations, seconds),
            "client_cpu_us_per_op": per((own_s + mounts_s) * 1e6, operations),
            "server_cpu_us_per_op": per(sum(used_s.values()) * 1e6, operations),
            "foreign_cpu": significant(others.share),
            "stolen_cpu": significant(others.stolen),
            "disturbed": others.share > FOREIGN_MAX,
        }

    def in_turns(self, operation: str, sides: Mapping[str, Callable[[], Figures]]) -> dict[str, Figures]:
        """Run each alternative in ``sides`` once, and return the runs by name.  Even rounds reverse the order."""
        runs = {}
        order = list(sides)
        if self.number % 2 == 0:
            order.reverse()
        for variant in order:
            self.step(f"{operation}: {variant}")
            runs[variant] = sides[variant]()
        return {variant: runs[variant] for variant in sides}

    def race(self, operation: str, unit: str, sides: Mapping[str, Callable[[], Figures]]) -> list[Figures]:
        """Run two alternatives, and return their result records with the speed of the first relative to the second."""
        runs = self.in_turns(operation, sides)
        set_ratio("ratio", *runs.values())
        return self.records(operation, unit, {name: {**run, "figure": run["ops_per_s"]} for name, run in runs.items()})

    def records(self, operation: str, unit: str, runs: Mapping[str, Figures]) -> list[Figures]:
        """Return one result record for each of the named runs.

        A run's "figure" is its main result, which is measured in ``unit``.
        """
        b = self.plan.b
        config = {"workload": "contents", "operation": operation, "b": b, "t": b, "n": 5 * b + 1, "q": 4 * b + 1}
        config |= {"clients": 1, "processes": 1, "durability": self.plan.durability, "unit": unit}
        config |= storage_of(self.directory)
        return [record({**config, "variant": name}, [dict.fromkeys(MEASURED) | run]) for name, run in runs.items()]
