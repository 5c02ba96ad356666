"""Five clients, some of which contend for one counter (Q/U paper, section 4.3, Table 2).

The first client always increments the shared counter ("shared").  A run has a part for each number of the other four
that use it too ("contending").  The rest use private counters ("isolated").

As in the paper, a client forgets its cached histories before each increment, and one that loses a race backs off.  It
does not wait in the queue that replicas keep for a contended object (docs/internals/protocol.md).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.checks import Seconds, WarmUp
from qunfs.bench.jobs.counter_calls import CounterOperation, increment_of, loop_of
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.jobs.service_calls import Caller, Loops, callers
from qunfs.bench.measure.client_loop import Order, Report
from qunfs.bench.measure.meter import Meter, latency_of
from qunfs.bench.rows import Case, Scalar
from qunfs.objects.ids import FIRST_COUNTER

CLIENTS: Final = 5


@dataclass
class Contention(ProtocolJob):
    """One client increments a counter, while zero to four others fetch or increment it too."""

    operation: CounterOperation = "increment"
    seconds: Seconds = 1.0
    """The time for each number of contending clients."""
    warm_up: WarmUp = 0.2

    @property
    def case(self) -> Case:
        return Case(workload="contention", operation=self.operation, clients=CLIENTS, processes=CLIENTS)

    def run(self, target: Target, meter: Meter) -> None:
        each = [partial(_loops, number, self.operation if number else "increment") for number in range(CLIENTS)]
        with callers(target, *each) as clients:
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


async def _loops(number: int, operation: str, caller: Caller) -> Loops:
    """Return the loops of the client ``number``, named by how many clients contend with the first."""
    caller.core.stay_out_of_queue()
    await caller.core.update(increment_of(FIRST_COUNTER + number))
    shared, own = (loop_of(caller.core, FIRST_COUNTER + offset, operation, uncached=True) for offset in (0, number))
    return {str(count): [shared if number <= count else own] for count in range(CLIENTS)}
