"""What ``compare`` measures if the user names no job: PostMark and counters, and the Q/U paper's benchmarks."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import structs

from qunfs.bench.jobs.contention import Contention
from qunfs.bench.jobs.counter import Counter, CounterSlices
from qunfs.bench.jobs.counter_calls import CounterOperation
from qunfs.bench.jobs.direct_postmark import DirectPostMark
from qunfs.bench.jobs.nfs import Nfs
from qunfs.bench.jobs.postmark import PostMark
from qunfs.bench.jobs.postmark_slices import PostMarkSlices
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.scheduler import Group
from qunfs.bench.rows import Cell, Fault, Kind

_CLIENTS: Final = (1, 16)
_CONTENTION_B: Final = 1
"""The level at which the paper measured contention (Table 2)."""


@dataclass(frozen=True, slots=True)
class Sizes:
    """The sizes of the jobs."""

    seconds: float
    warm_up: float
    files: int
    transactions: int
    paper_clients: Sequence[int]
    nfs_calls: int
    direct: tuple[int, int]
    """The files and transactions of the direct calls."""

    def on_files(self) -> list[Job]:
        """Return the jobs that need PostMark and FUSE."""
        return [
            PostMark(files=self.files, transactions=self.transactions),
            PostMarkSlices(self.files, self.transactions),
        ]

    def on_counters(self) -> list[Job]:
        """Return the jobs that need only a cluster."""
        longer = [self._counter(clients, "increment", separate=False) for clients in _CLIENTS]
        return [*longer, *(CounterSlices(clients=clients) for clients in _CLIENTS)]

    def of_the_paper(self, cells: Sequence[Cell]) -> Iterator[Group]:
        """Yield the paper's benchmarks for each level, beside PBFT.  At b=0, a single server runs no protocol.

        Each client has its own connections, as in the paper.  PBFT would merge those on one into a single request.
        """
        jobs = [self._counter(clients, "increment", separate=True) for clients in self.paper_clients]
        jobs += [self._counter(self.paper_clients[at], "fetch", separate=True) for at in (0, -1)]
        jobs += [Nfs(count=self.nfs_calls), DirectPostMark(files=self.direct[0], transactions=self.direct[1])]
        for cell in dict.fromkeys(structs.replace(cell, fault=Fault.HEALTHY) for cell in cells):
            yield jobs, [cell, *[structs.replace(cell, kind=Kind.PBFT, contents=None)] * bool(cell.b)]
            if cell.b == _CONTENTION_B:
                operations: list[CounterOperation] = ["fetch", "increment"]
                yield (
                    [Contention(operation=one, seconds=self.seconds, warm_up=self.warm_up) for one in operations],
                    [cell],
                )

    def _counter(self, clients: int, operation: CounterOperation, *, separate: bool) -> Job:
        return Counter(
            clients=clients, operation=operation, seconds=self.seconds, warm_up=self.warm_up, separate=separate
        )


QUICK: Final = Sizes(0.5, 0.1, files=50, transactions=150, paper_clients=_CLIENTS, nfs_calls=20, direct=(20, 60))
FULL: Final = Sizes(
    3, 0.7, files=500, transactions=2000, paper_clients=(1, 4, 16, 32, 64), nfs_calls=200, direct=(500, 2000)
)
