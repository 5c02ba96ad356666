"""The counter benchmark: closed-loop clients on private or shared counters (paper section 4.2, Figure 4)."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import chain
from typing import Any, Final

import msgpack

from qunfs.bench.harness.clients import MergedReports, client_processes
from qunfs.bench.harness.replicas import ReplicaMonitor, configuration
from qunfs.bench.harness.result_format import Figures, record, significant
from qunfs.bench.harness.runs import FaultScope, OnProgress, Servers, Timing, loops, progress_of, repeated
from qunfs.bench.system import System
from qunfs.bench.workloads.counters.borrowed_counters import scratch_counters
from qunfs.bench.workloads.counters.counter_client import CounterClientParameters, fetch_of
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError

MODULE: Final = "qunfs.bench.workloads.counters.counter_client"
LOOPS_PER_PROCESS: Final = 32
"""Default limit on simulated clients (closed loops) per process.  With more, its CPU would be the bottleneck."""


@dataclass(frozen=True, slots=True)
class Load:
    """A counter workload: ``clients`` simulated clients (closed loops) that run in ``processes`` processes.

    ``uncached``, ``spread`` and ``lead`` are explained in :class:`counter_client.CounterClientParameters`.  ``variant``
    and ``workload`` are labels for the result record.
    """

    clients: int
    processes: int = 0
    """Number of client processes, or 0 for as few as :data:`LOOPS_PER_PROCESS` allows."""
    operation: str = "increment"
    uncached: bool = False
    spread: int = 1
    lead: int = 0
    variant: str = "normal"
    workload: str = "counter"
    module: str = MODULE
    """The module that each client process runs."""
    shared: int = 0
    """Number of counters that the simulated clients share, or 0 to give each a private counter."""
    first: int = FIRST_COUNTER
    """Lower bound for counter ids: the load uses only ids above this one."""
    separate: bool = False
    """Whether each simulated client has its own name and connections.  Otherwise those of a process share them."""

    def deal(self, counters: Sequence[int]) -> list[int]:
        """Assign a counter to each simulated client, and return the counters in client order.

        Adjacent clients share a counter.  They run in different processes if there are several.
        """
        return [counters[i * len(counters) // self.clients] for i in range(self.clients)]

    @property
    def counter_count(self) -> int:
        """Number of distinct counters that the simulated clients start on."""
        return min(self.clients, self.shared or self.clients)

    @property
    def process_count(self) -> int:
        """Number of client processes that are actually started."""
        return min(self.clients, self.processes or -(-self.clients // LOOPS_PER_PROCESS))

    @property
    def connection_count(self) -> int:
        """Number of connections that the load opens to each server."""
        return self.clients if self.separate else self.process_count

    def own_names(self, names: Sequence[str], process: int) -> tuple[str, ...]:
        """Return the names of a process's simulated clients, or () if they share one name.  Raises LocalError."""
        if not self.separate:
            return ()
        if len(names) < self.clients:
            raise LocalError(f"{self.clients} separate clients need as many names, but {len(names)} are free")
        return tuple(names[process : self.clients : self.process_count])


def counters_of(load: Load, n: int) -> list[int]:
    """Return each simulated client's first counter, with ids that spread the load evenly over ``n`` servers."""
    # An id modulo n selects the servers that clients contact first, so these two are multiples of n.
    first = (load.first // n + 1) * n
    apart = (load.spread // n + 2) * n
    # ``i * apart`` leaves room for the ``spread`` ids that each client cycles through.  The last term spaces the ids
    # evenly modulo n.
    return load.deal([first + i * apart + i * n // load.counter_count % n for i in range(load.counter_count)])


def checked(
    servers: Servers, load: Load, counters: Sequence[int], run: Callable[[], tuple[Figures, MergedReports]]
) -> Figures:
    """Call ``run`` and return its results, verifying the counters if they are shared.

    Raises LocalError unless the shared counters grew by exactly the number of acknowledged increments.
    """
    if load.shared:
        return _verified(servers, load, counters, run) | {"counters": load.counter_count}
    figures, _ = run()
    return figures


def _verified(
    servers: Servers, load: Load, counters: Sequence[int], run: Callable[[], tuple[Figures, MergedReports]]
) -> Figures:
    """Call ``run`` and return its results.  Raises LocalError unless the counters grew by its increments."""

    def total() -> int:
        assert isinstance(servers, ReplicaMonitor), "only a ReplicaMonitor can query counters"
        return sum(int(msgpack.unpackb(servers.query(fetch_of(counter)).value)) for counter in set(counters))

    before = total()
    figures, ended = run()
    grown = total() - before
    expected = ended.done if load.operation == "increment" else 0
    if grown != expected:
        raise LocalError(f"the counters grew by {grown} after {expected} increments")
    return figures


def tasks_of(system: System, load: Load) -> list[CounterClientParameters]:
    """Divide the simulated clients among the client processes, and return each process's parameters."""
    counters = counters_of(load, system.cluster.n)
    names = system.clients
    shares = [tuple(counters[first :: load.process_count]) for first in range(load.process_count)]
    return [
        CounterClientParameters(
            str(system.cluster.directory), names[i % len(names)], share, load.operation,
            load.spread, load.lead, load.uncached, load.own_names(names, i),
        )
        for i, share in enumerate(shares)
    ]  # fmt: skip


@contextlib.contextmanager
def placed(system: System, servers: Servers, load: Load) -> Iterator[Load]:
    """Yield the workload, moved to unused counter ids if the cluster is a user's own.  Raises LocalError."""
    if system.is_temporary:
        yield load
        return
    assert isinstance(servers, ReplicaMonitor), "only a ReplicaMonitor can query counters"
    with scratch_counters(servers, lambda first: counters_of(replace(load, first=first), servers.n)) as first:
        yield replace(load, first=first)


def measure(
    system: System,
    servers: Servers,
    load: Load,
    timing: Timing,
    on_progress: OnProgress,
    tasks: Sequence[Figures] = (),
    strike: FaultScope | None = None,
) -> Figures:
    """Run a load on a running cluster, and return its record.

    ``tasks`` overrides the client processes' parameters, for a load that runs another client module.  ``strike``
    injects a fault during each run; the counters' values are then always verified.
    """
    what = f"b={system.cluster.b}, {load.clients} {'client' if load.clients == 1 else 'clients'}, {load.operation}"
    on_progress(f"{what}: starting")
    with contextlib.ExitStack() as stack:
        load = stack.enter_context(placed(system, servers, load))
        tasks = tasks or [asdict(task) for task in tasks_of(system, load)]
        counters = counters_of(load, servers.n)
        clients = stack.enter_context(client_processes(load.module, tasks, system.scratch))

        def once(number: int) -> Figures:
            on_second = progress_of(f"{what}, run {number} of {timing.repeat}", timing, on_progress)
            if strike is None:
                return checked(servers, load, counters, lambda: loops(servers, clients, timing, on_second))
            check = checked if load.shared else _verified
            return check(
                servers, load, counters, lambda: _with_stall(*loops(servers, clients, timing, on_second, (), strike))
            )

        runs = repeated(once, timing.repeat, timing.attempts, on_progress)
    config = configuration(
        system, load.workload, operation=load.operation, variant=load.variant,
        clients=load.clients, processes=load.process_count, connections=load.connection_count,
    )  # fmt: skip
    return record(config, runs)


def _with_stall(figures: Figures, ended: MergedReports) -> tuple[Figures, MergedReports]:
    """Add ``stall_ms`` to the results: the longest latency, including operations still pending when the run ended."""
    longest_ns = max(chain(ended.latencies_ns, *ended.overdue_ns), default=0)
    return figures | {"stall_ms": significant(longest_ns / 1e6)}, ended


def peak(records: Sequence[Figures]) -> Figures:
    """Return the record with the highest throughput."""
    return max(records, key=lambda result: float(result["ops_per_s"]))


def is_bundled(result: Mapping[str, Any]) -> bool:
    """Return whether several clients of a record shared a connection.

    In a record without the field "connections", the clients of each process shared one.
    """
    return bool((result.get("connections") or result.get("processes") or result["clients"]) < result["clients"])


def has_separate_clients(records: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether any record is of a load whose clients had their own connections within a process."""
    return any(result.get("connections", 0) > (result.get("processes") or 0) for result in records)


def summary_of(result: Figures) -> str:
    """Format a record as a one-line summary."""
    plural = "es" if result["operation"] == "fetch" else "s"
    return (
        f"b={result['b']}, {result['clients']} clients: {result['ops_per_s']:,.0f} {result['operation']}{plural}/s, "
        f"p50 {result['latency_us']['p50']:,.0f} us, "
        f"busiest server {result['server_cpu_us_per_request']['max']:,.0f} us/request"
    )
