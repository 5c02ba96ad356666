"""The time, memory and disk space that a snapshot takes, and its effect on a mount."""

import os
from dataclasses import dataclass
from typing import ClassVar, Final

import trio

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.checks import Amount, Count, require_replicated
from qunfs.bench.jobs.probed_tree import probed_tree
from qunfs.bench.jobs.tree_loader import fill, path_of
from qunfs.bench.jobs.whole_cluster import WholeClusterJob
from qunfs.bench.measure.meter import Meter, per
from qunfs.bench.rows import Case
from qunfs.client.blocks.client import BlockClient
from qunfs.cluster import Cluster
from qunfs.net.blocks import placing

_CHANGED: Final = 100
_STORED: Final = (0, 4)
"""The exit codes of a stored snapshot.  With 4, it is not crash-consistent."""


@dataclass
class Snapshot(WholeClusterJob):
    """Take snapshots of `files` files: the first, unchanged, with 100 files changed, and beside a busy mount."""

    contents: ClassVar[str] = "replicated"
    files: Count = 10_000
    alone_s: Amount = 3.0
    """How long the mount's speed is measured before and after the last snapshot."""

    @property
    def case(self) -> Case:
        return Case(workload="snapshot", operation="snapshot", settings=frozendict(files=self.files))

    def run(self, target: Target, meter: Meter) -> None:
        cluster = target.system.cluster
        require_replicated(target)
        fill(target.system, self.files, meter.progress)
        with probed_tree(target, meter, self.files) as tree:

            def take(part: str, keep: str = "2d") -> None:
                before = trio.run(_stored_kb, cluster)
                ran = tree.command(part, f"snapshot take --keep {keep}", None, codes=_STORED)
                ran.timed.extra["stored_kb"] = trio.run(_stored_kb, cluster) - before

            # Later snapshots expire sooner, as they do if hourly ones are kept for 2 days and daily ones for 30.
            take("first", "30d")
            take("unchanged")
            for number in range(0, self.files, max(1, self.files // _CHANGED))[:_CHANGED]:
                path_of(tree.top, number).write_bytes(os.urandom(21))
            take("changed")
            before_per_s = tree.speed(self.alone_s)
            busy = tree.command("busy", "snapshot take --keep 2d", pause_s=0, codes=_STORED)
            busy.timed.extra["beside_per_s"] = per(len(busy.waits), busy.waits[-1].ended - busy.began)
            busy.timed.extra["alone_per_s"] = (before_per_s + tree.speed(self.alone_s)) / 2


async def _stored_kb(cluster: Cluster) -> float:
    """Return the size of one copy of all blocks."""
    blocks = BlockClient(cluster)
    async with blocks.running():
        stored = sum([(await blocks.usage(server)).bytes for server in range(cluster.n)])
    return stored / placing.copies(cluster.quorums) / 1000
