"""The soak test's baseline: the same workload on a FUSE passthrough, interleaved with the real one.

A baseline is needed because a machine's speed varies more over an hour than the drift that the test must detect.
"""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from qunfs.bench.harness.mounting import passed_through, passthrough_directories
from qunfs.bench.soak.churn import PER_DIRECTORY, ChurnWorkload

EVERY: Final = 4
"""Number of soak transactions per baseline transaction, chosen so that the replicas are almost never idle."""
_CACHE_S: Final = 1.0


class PassthroughBaseline:
    """The soak workload on a FUSE passthrough.  Create it with :func:`passthrough_baseline`.  Methods raise OSError."""

    def __init__(self, top: Path, pid: int) -> None:
        self.pid: Final = pid
        self._churn = ChurnWorkload(top)
        self._operations = self._spent_ns = 0
        for _ in range(PER_DIRECTORY):
            self._churn.grow()

    def transaction(self) -> None:
        began = time.perf_counter_ns()
        self._churn.transaction()
        self._spent_ns += time.perf_counter_ns() - began
        self._operations += 1

    def ops_per_s(self) -> float:
        """Return the transaction rate since the previous call.  At least one transaction must have run since then."""
        rate = self._operations * 1e9 / self._spent_ns
        self._operations = 0
        self._spent_ns = 0
        return rate


@contextlib.contextmanager
def passthrough_baseline(scratch: Path) -> Iterator[PassthroughBaseline]:
    """Mount a passthrough, and yield the baseline workload on it.  Raises LocalError if the mount fails."""
    below, top = passthrough_directories(scratch)
    with passed_through(below, top, _CACHE_S) as pid:
        yield PassthroughBaseline(top, pid)
