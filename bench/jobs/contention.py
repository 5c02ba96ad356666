"""Five clients, some of which contend for one counter (Q/U paper, section 4.3, Table 2).

The first client always increments the shared counter ("shared").  A run has a part for each number of the other four
that use it too ("contending").  The rest use private counters ("isolated").

As in the paper, a client forgets its cached histories before each increment, and one that loses a race backs off.  It
does not wait in the queue that replicas keep for a contended object (docs/internals/protocol.md).
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.counter import ProtocolJob, check_loops
from qunfs.bench.jobs.counter_calls import increment_of, loop_of
from qunfs.bench.measure.client_loop import Load, Order, Report
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.meter import Meter, latency_of
from qunfs.bench.rows import Case, Scalar
from qunfs.client.driver.client import open_client
from qunfs.cluster import load
from qunfs.objects import REGISTRY
from qunfs.objects.ids import FIRST_COUNTER

CLIENTS: Final = 5


@dataclass
class Contention(ProtocolJob):
    """One client increments a counter, while zero to four others fetch or increment it too."""

    operation: str = "increment"
    seconds: float = 1.0
    """The time for each number of contending clients."""
    warm_up: float = 0.2

    @property
    def case(self) -> Case:
        return Case(workload="contention", operation=self.operation, clients=CLIENTS, processes=CLIENTS)

    @property
    def needs(self) -> Needs:
        return Needs(is_temporary=True)

    def check(self) -> None:
        check_loops(self.operation, self.seconds, self.warm_up)

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        openers = [
            partial(opened, system.cluster.directory, name, number, self.operation if number else "increment")
            for number, name in enumerate(system.clients[1 : 1 + CLIENTS])
        ]
        with client_processes(openers, target.scratch) as clients:
            for contending in range(CLIENTS):
                order = Order(self.seconds, loops=str(contending))
                timed, reports = clients.run(meter, order, self.warm_up, f"{contending} contending")
                timed.extra = {
                    "contending_clients": contending,
                    **_latencies("shared", reports[:1]),
                    **_latencies("contending", reports[1 : 1 + contending]),
                    **_latencies("isolated", reports[1 + contending :]),
                }


def _latencies(group: str, reports: Sequence[Report]) -> dict[str, Scalar]:
    if not reports:
        return {group: None}
    latency = latency_of(ns for report in reports for ns in report.latencies_ns)
    return {f"{group}.{name}": us for name, us in msgspec.to_builtins(latency).items()}


@asynccontextmanager
async def opened(directory: Path, name: str, number: int, operation: str) -> AsyncIterator[Load]:
    """Yield the loops of the client ``number``, named by how many clients contend with the first."""
    async with open_client(load(directory), name, REGISTRY) as core:
        core.stay_out_of_queue()
        await core.update(increment_of(FIRST_COUNTER + number))
        shared, own = (loop_of(core, FIRST_COUNTER + offset, operation, uncached=True) for offset in (0, number))
        yield Load({str(count): [shared if number <= count else own] for count in range(CLIENTS)}, [core])
