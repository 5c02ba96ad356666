"""Closed-loop clients on private or shared counters (Q/U paper, section 4.2, Figure 4)."""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from dataclasses import asdict, dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any, Final

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.borrowed_counters import scratch_counters, value_of
from qunfs.bench.jobs.checks import ClientCount, Natural, Seconds, WarmUp
from qunfs.bench.jobs.counter_calls import CounterOperation, increment_of, loop_of
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.measure.client_loop import Load, Order, connected
from qunfs.bench.measure.clients import PROGRAM, Clients, Opener, client_processes
from qunfs.bench.measure.job import Run
from qunfs.bench.measure.meter import Meter, per
from qunfs.bench.rows import Case, Kind, Scalar
from qunfs.client.driver.client import open_client
from qunfs.cluster import load
from qunfs.objects import REGISTRY
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.bench.baselines.pbft import driver
lazy from qunfs.bench.baselines.pbft.core.tuning import DEFAULT_TUNING

LOOPS_PER_PROCESS: Final = 32
"""Default limit on the clients of one process.  With more, its processor would be the bottleneck."""
_SLICE_ALONE_S: Final = 0.015
_SLICE_S: Final = 0.05


@dataclass
class Counter(ProtocolJob):
    """Clients that increment or fetch counters, each as fast as it can."""

    kinds = frozenset({Kind.QUNFS, Kind.PBFT})
    shows_stall = True

    clients: ClientCount = 1
    operation: CounterOperation = "increment"
    seconds: Seconds = 2.0
    warm_up: WarmUp = 0.5
    separate: bool = False
    """True if each client has its own name and connections.  Otherwise those of a process share them."""
    processes: Natural = 0
    """Number of client processes, or 0 for as few as :data:`LOOPS_PER_PROCESS` allows."""
    counters: Natural = 0
    """Number of counters that the clients share, or 0 to give each its own."""
    uncached: bool = False
    """True if a client forgets the counter's histories before each increment."""

    @property
    def process_count(self) -> int:
        """The number of client processes."""
        return min(self.clients, self.processes or -(-self.clients // LOOPS_PER_PROCESS))

    @property
    def connections(self) -> int:
        """The number of connections to each server."""
        return self.clients if self.separate else self.process_count

    @property
    def case(self) -> Case:
        settings: dict[str, Scalar] = {"connections": self.connections}
        if self.counters:
            settings["counters"] = min(self.clients, self.counters)
        if self.uncached:
            settings["uncached"] = True
        return Case(
            workload="counter",
            operation=self.operation,
            variant=f"{self.counters} shared" if self.counters else "normal",
            clients=self.clients,
            processes=self.process_count,
            settings=frozendict(settings),
        )

    @property
    def needs(self) -> Needs:
        return Needs(clients=max(Needs().clients, 1 + self.connections))

    def ids(self, n: int, above: int = FIRST_COUNTER) -> list[int]:
        """Return each client's counter.  Neighbours share one, and run in different processes if there are several."""
        count = min(self.clients, self.counters or self.clients)
        # An id modulo n selects the servers that clients contact first, so the ids are spaced evenly modulo n.
        ids = [(above // n + 1 + 2 * i) * n + i * n // count for i in range(count)]
        return [ids[i * count // self.clients] for i in range(self.clients)]

    def openers(self, target: Target, ids: Sequence[int]) -> list[Opener]:
        """Deal the clients out among the processes.  Raises LocalError if there are too few names."""
        system = target.system
        # The first name is the monitor's.  PBFT's replicas reply only on a name's newest connection.
        names = (system.clients[1:] or system.clients * self.process_count)[: self.connections]
        if self.separate and len(set(names)) < self.clients:
            raise LocalError(f"{self.clients} separate clients need as many names: use a temporary cluster")
        step = self.process_count
        opener = partial(_opened, system.cluster.directory, target.cell.kind, self.operation, self.uncached)
        return [partial(opener, names[first::step], ids[first::step]) for first in range(step)]

    @contextmanager
    def started(self, target: Target, program: str = PROGRAM) -> Iterator[tuple[Clients, list[int]]]:
        """Yield the processes of a client program and their counters, which are borrowed if the cluster is a user's."""
        ids_above = partial(self.ids, target.servers.n)
        is_ours = target.system.is_temporary
        with nullcontext(FIRST_COUNTER) if is_ours else scratch_counters(target.servers, ids_above) as first:
            ids = ids_above(first)
            with client_processes(self.openers(target, ids), target.scratch, program=program) as clients:
                yield clients, ids

    def run(self, target: Target, meter: Meter) -> None:
        """Do a run.  Raises LocalError unless the counters grow by exactly the acknowledged increments."""
        # Each run has new clients, because those of an earlier one would know which servers fail.
        with self.started(target) as (clients, ids):
            before = sum(value_of(target.servers, counter) for counter in set(ids))
            earlier = target.statuses() if target.cell.kind is Kind.PBFT else ()
            timed, _ = clients.run(meter, Order(self.seconds), self.warm_up)
            if earlier:
                timed.extra |= _agreement(earlier, target.statuses())
            grown = sum(value_of(target.servers, counter) for counter in set(ids)) - before
        expected = clients.done if self.operation == "increment" else 0
        if grown != expected:
            raise LocalError(f"the counters grew by {grown} after {expected} increments")


@dataclass
class CounterSlices(ProtocolJob):
    """Clients that increment counters in brief turns, so that the machine's drift affects all levels alike."""

    is_sliced = True

    clients: int = 1

    @property
    def case(self) -> Case:
        return Counter(self.clients).case

    @property
    def needs(self) -> Needs:
        return Counter(self.clients).needs

    @contextmanager
    def start(self, target: Target) -> Iterator[Run]:
        with Counter(self.clients).started(target) as (clients, _):
            yield partial(clients.slice, order=Order(_SLICE_ALONE_S if self.clients == 1 else _SLICE_S))


@asynccontextmanager
async def _opened(
    directory: Path, kind: Kind, operation: str, uncached: bool, names: Sequence[str], ids: Sequence[int]
) -> AsyncIterator[Load]:
    cluster = load(directory)
    connect: Any = driver.open_client if kind is Kind.PBFT else partial(open_client, registry=REGISTRY)
    async with connected(partial(connect, cluster), names, cluster.n) as cores:
        pairs = [*zip(cycle(cores), ids)]
        for core, counter in pairs:  # This creates the counters, and reveals errors before the run.
            await core.update(increment_of(counter))
        yield Load([loop_of(core, counter, operation, uncached=uncached) for core, counter in pairs], cores)


def _agreement(
    before: Sequence[Mapping[str, Any] | None], after: Sequence[Mapping[str, Any] | None]
) -> dict[str, Scalar]:
    """Return how PBFT's primary has batched, the warm-up included, and the STATUS broadcasts since the start."""
    early, late = before[0], after[0]
    if early is None or late is None:
        raise LocalError("PBFT's primary does not reply, and this baseline has no view change")
    batches, requests = (
        late["agreement"].get(key, 0) - early["agreement"].get(key, 0) for key in ("batches", "requests")
    )
    return {
        "label": "failure-free",
        "requests_per_batch": per(requests, batches),
        "messages_to_primary_per_batch": per(late["messages"] - early["messages"], batches),
        "statuses": sum(status["agreement"].get("statuses", 0) for status in after if status),
        **{f"tuning.{name}": value for name, value in asdict(DEFAULT_TUNING).items()},
    }
