"""Load a tree into a cluster and time snapshots of it, both when idle and while a writer or PostMark runs.

The *taker* is the process of ``qunfs snapshot take``.
"""

import subprocess
from itertools import cycle, takewhile
from statistics import median
from typing import Final

import trio

from qunfs.bench.harness.cpu_usage import foreign, sample_cpu, wait_for
from qunfs.bench.harness.replicas import configuration, running_pids
from qunfs.bench.harness.result_format import FOREIGN_MAX, MEASURED, Figures, record, significant
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.system import System, command_line, mount
from qunfs.bench.workloads.postmark.background_load import repeated, speed_against
from qunfs.bench.workloads.scale.tree_loader import fill
from qunfs.bench.workloads.snapshots.writer import rewrite
from qunfs.client.blocks.client import BlockClient
from qunfs.net.blocks import placing
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid

_CHANGED: Final = 100
"""Number of files that are rewritten between two snapshots."""


class SnapshotBenchmark:
    """The snapshot benchmark.  The cluster must be empty and have replicated contents.  Methods raise LocalError."""

    def __init__(self, system: System, step: OnProgress) -> None:
        self._system = system
        self._step = step

    def measure(self, files: int, repeat: int, with_postmark: bool) -> Figures:
        """Run all measurements, and return the record.  Waits and memory are maxima, other values are medians."""
        fill(self._system, files, self._step)
        # Later snapshots expire sooner than this one, as they do if hourly snapshots are kept for 2 days and daily ones
        # for 30.
        first = self._take("the first snapshot", "30d")
        runs = [self._take(f"snapshot {number + 1} of {repeat}, nothing changed") for number in range(repeat)]
        again = {name: median(run[name] for run in runs) for name in first}
        spread = range(0, files, max(1, files // _CHANGED))[:_CHANGED]
        changed = []
        for number in range(repeat):
            trio.run(rewrite, self._system.cluster, spread)
            changed.append(self._take(f"snapshot {number + 1} of {repeat}, {len(spread)} files changed"))
        figures = {
            "first: seconds": first["seconds"],
            "first: taker's processor for a file, ms": first["processor_s"] * 1000 / files,
            "first: stored, one copy, kB": first["stored_bytes"] / 1000,
            "unchanged: seconds": again["seconds"],
            "unchanged: taker's processor for a file, ms": again["processor_s"] * 1000 / files,
            "unchanged: stored, one copy, kB": again["stored_bytes"] / 1000,
            "taker's memory, MiB": max(run["memory_mib"] for run in (first, *runs, *changed)),
            f"{_CHANGED} files changed: seconds": median(run["seconds"] for run in changed),
            "longest wait of a writer, s": max(self._longest_wait(spread) for _ in range(repeat)),
        }
        if with_postmark:
            self._system.mountpoint.mkdir(exist_ok=True)
            mount(self._system, client="client-2")
            figures["PostMark meanwhile, against alone"] = median(
                self._postmark_speed(n + 1, repeat) for n in range(repeat)
            )
        config = configuration(self._system, "snapshot", operation="snapshot", clients=1, processes=1)
        rows = [{"what": what, "figure": significant(figure)} for what, figure in figures.items()]
        return record(dict.fromkeys(MEASURED) | config, runs, size=files, files=files, snapshot=rows)

    def _take(self, what: str, keep: str = "2d") -> dict[str, float]:
        """Take one snapshot, and return its duration, resource usage and bytes stored, not counting replication."""
        self._step(what)
        cluster = self._system.cluster
        servers = [*running_pids(cluster), *filter(None, (block_pid(cluster, server) for server in range(cluster.n)))]
        before = self._stored_bytes()
        began = sample_cpu(servers)
        taker = self._start(keep)
        spent = wait_for(taker)
        ended = sample_cpu(servers)
        others = foreign(began, ended, spent.processor_s).share
        self._check(taker)
        return {
            "seconds": ended.at - began.at,
            "foreign_cpu": others,
            "disturbed": others > FOREIGN_MAX,
            **spent._asdict(),
            "stored_bytes": (self._stored_bytes() - before) / placing.copies(self._system.cluster.quorums),
        }

    def _longest_wait(self, numbers: range) -> float:
        """Rewrite files continuously during a snapshot, and return the seconds that the slowest rewrite took."""
        self._step("a snapshot during continuous writes")
        with self._start() as taker:
            wait_s = trio.run(rewrite, self._system.cluster, takewhile(lambda _: taker.poll() is None, cycle(numbers)))
        self._check(taker)
        return wait_s

    def _postmark_speed(self, number: int, repeat: int) -> float:
        """Return PostMark's speed during a snapshot, relative to two runs before and two runs after it."""
        self._step(f"PostMark {number} of {repeat}")
        alone = repeated(self._system, lambda runs: runs < 2)
        taker = self._start()
        beside = repeated(self._system, lambda runs: not runs or taker.poll() is None)
        taker.wait()
        self._check(taker)
        alone += repeated(self._system, lambda runs: runs < 2)
        return speed_against(beside, alone)

    def _start(self, keep: str = "2d") -> subprocess.Popen[bytes]:
        command = command_line(self._system, "snapshot", "take", "--keep", keep)
        with (self._system.scratch / "taker.log").open("wb") as log:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _check(self, taker: subprocess.Popen[bytes]) -> None:
        if taker.returncode not in (0, 4):  # With 4 the snapshot is stored, but is not crash-consistent.
            last_lines = (self._system.scratch / "taker.log").read_text().splitlines()[-3:]
            raise LocalError(f"qunfs snapshot take ended with {taker.returncode}: {'; '.join(last_lines)}")

    def _stored_bytes(self) -> int:
        async def ask() -> int:
            blocks = BlockClient(self._system.cluster)
            async with blocks.running():
                return sum([(await blocks.usage(server)).bytes for server in range(self._system.cluster.n)])

        return trio.run(ask)
