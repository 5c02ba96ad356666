"""The cost of a resize, and how long programs wait for it.

A resize copies the data while mounts work.  Then it *seals* the old servers, which refuse all clients from then on.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from qunfs.base import records
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.checks import Amount, Count, Natural
from qunfs.bench.jobs.probed_tree import Span, probed_tree
from qunfs.bench.jobs.tree_loader import fill
from qunfs.bench.jobs.whole_cluster import WholeClusterJob
from qunfs.bench.measure.meter import Meter, per
from qunfs.bench.rows import Case, Cell, Scalar
from qunfs.protocol.model.errors import LocalError

_SEALING: Final = "sealing the old servers"


class _Resized(msgspec.Struct):
    """What this job reads from ``qunfs resize --json``."""

    pause_s: float | None


@dataclass
class Resize(WholeClusterJob):
    """Resize a cluster with `files` files to b=`to`, beside a busy mount."""

    files: Count = 10_000
    to: Natural = 2
    alone_s: Amount = 3.0
    """How long the mount's speed is measured before the resize, after a warm-up of the same length."""

    @property
    def case(self) -> Case:
        return Case(workload="resize", operation="resize", settings=frozendict(files=self.files, to_b=self.to))

    def suits(self, cell: Cell) -> bool:
        return super().suits(cell) and cell.b != self.to and not cell.delay_ms  # The new servers would have no delay.

    def run(self, target: Target, meter: Meter) -> None:
        fill(target.system, self.files, meter.progress)
        with probed_tree(target, meter, self.files) as tree:
            tree.speed(self.alone_s)
            alone_per_s = tree.speed(self.alone_s)
            target.servers.forget()
            ran = tree.command("resize", f"resize -b {self.to} --json", pause_s=0)
            tree.transaction()
        sealed = next((at for line, at in ran.lines.items() if line.startswith(_SEALING)), None)
        if sealed is None:
            raise LocalError("qunfs resize did not report when it sealed the old servers")
        (record,) = (records.load(_Resized, line) for line in ran.lines if line.startswith("{"))
        meter.whole().extra |= effect_on_mount(Span(ran.began, sealed), ran.waits)
        meter.whole().extra |= {"alone_per_s": alone_per_s, "servers_pause_s": record.pause_s}


def effect_on_mount(copy: Span, waits: Sequence[Span]) -> dict[str, Scalar]:
    """Sort the probe's transactions by the end of the copy.  The pause is the longest one that reaches past it."""
    pause = max((wait for wait in waits if wait.ended > copy.ended), key=lambda wait: wait.seconds, default=None)
    return {
        "copy_s": copy.seconds,
        "pause_s": None if pause is None else pause.seconds,
        "other_wait_s": max((wait.seconds for wait in waits if wait is not pause), default=None),
        "beside_per_s": per(sum(wait.ended <= copy.ended for wait in waits), copy.seconds),
    }
