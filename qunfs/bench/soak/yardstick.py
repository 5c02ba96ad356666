"""The same work on a passthrough, in between: a machine's speed changes over an hour by more than a soak may."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from qunfs.bench.harness.mounting import passed_through, passthrough_directories
from qunfs.bench.soak.churn import PER_DIRECTORY, Churn

EVERY: Final = 4
"""One operation for so many of the soak's, which leaves the replicas next to no pause."""
_CACHE_S: Final = 1.0


class Yardstick:
    """Made by :func:`yardstick`.  Methods raise OSError."""

    def __init__(self, top: Path, pid: int) -> None:
        self.pid: Final = pid
        self._churn = Churn(top)
        self._operations = self._spent_ns = 0
        for _ in range(PER_DIRECTORY):
            self._churn.grow()

    def transaction(self) -> None:
        began = time.perf_counter_ns()
        self._churn.transaction()
        self._spent_ns += time.perf_counter_ns() - began
        self._operations += 1

    def ops_per_s(self) -> float:
        """Since the last call; there must have been a transaction."""
        rate, self._operations, self._spent_ns = self._operations * 1e9 / self._spent_ns, 0, 0
        return rate


@contextlib.contextmanager
def yardstick(scratch: Path) -> Iterator[Yardstick]:
    """Raises LocalError if it cannot be mounted."""
    below, top = passthrough_directories(scratch)
    with passed_through(below, top, _CACHE_S) as pid:
        yield Yardstick(top, pid)
