"""Measure the processing time of requests without sockets, waiting or other processes.

``python -m qunfs.bench.workloads.micro.in_process``

One client and all replicas, each replica with an on-disk store, run in a single process.  This excludes the costs of
sockets, of waking CPUs, and of CPU caches that other processes have overwritten.
"""

import argparse
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final

import trio

from qunfs import native
from qunfs.base.trees import scratch_directory
from qunfs.bench.harness.machine import warn_if_uncompiled
from qunfs.bench.harness.metered_service import WARM_UP, require_ok
from qunfs.bench.workloads.metadata.nfs_procedures import Result, make_places, make_target, parts
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.server.store import open_store

CLIENT: Final = 1
CHANCE: Final = Random(2)  # noqa: S311 - only generates object ids
ROOT_USER: Final = Credentials(0, 0)
COUNTER: Final = 1 << 32
EVERYBODY: Final = Rights(True, Squash.NONE, (0, 2**32 - 2), (0, 2**32 - 2))


class InProcessClient(QueryUpdate):
    """A QueryUpdate implementation that delivers messages to in-process replicas by direct calls.

    ``spent_ns`` collects the time that a replica took for each message.
    """

    def __init__(self, directory: Path, b: int, stack: ExitStack, t: int | None = None) -> None:
        quorums = threshold(b, t)
        rng = Random(1)  # noqa: S311 - benchmark keys need not be secret
        n = quorums.n
        keys = {(i, j): rng.randbytes(32) for i in range(n) for j in range(i, n)}
        genesis = genesis_rows(0, 0, 0o755, time.time_ns())
        self._stores = [open_store(directory / str(i), genesis, "async") for i in range(n)]
        self._replicas: list[Replica] = []
        for i, store in enumerate(self._stores):
            stack.callback(store.close)
            authenticator = Authenticator(i, {j: keys[min(i, j), max(i, j)] for j in range(n)})
            self._replicas.append(Replica(i, quorums, authenticator, REGISTRY, store, {CLIENT: EVERYBODY}))
        self._client = Client(Identity(CLIENT, bytes(16)), quorums, REGISTRY, rng.random)
        for server in range(n):
            self._client.connected(server, time.monotonic())
        self.spent_ns: list[int] = []

    async def query(self, *calls: Call) -> list[Answer]:
        """Run the queries, and return their answers in the order of the calls."""
        self._client.wall_ns = time.time_ns()
        self._client.submit_query(calls, time.monotonic())
        answers: list[Answer] = self._finish()
        return answers

    async def update(self, call: Call) -> bytes:
        """Run an update, and return its answer."""
        self._client.wall_ns = time.time_ns()
        self._client.submit_update(call, time.monotonic())
        answer: bytes = self._finish()
        return answer

    def _finish(self) -> Any:
        origin = Origin(False, CLIENT, 1)
        outgoing, completions = self._client.take_output()
        while not completions:
            assert outgoing, "nobody contends and nothing is lost"
            for server, payload in outgoing:
                self._deliver(server, origin, payload)
            outgoing, completions = self._client.take_output()
        (done,) = completions
        if done.error is not None:
            raise done.error
        return done.result

    def _deliver(self, server: int, origin: Origin, payload: bytes) -> None:
        start = time.perf_counter_ns()
        sends = self._replicas[server].step(origin, payload, time.monotonic(), time.time_ns())
        self._stores[server].commit()
        self.spent_ns.append(time.perf_counter_ns() - start)
        for send in sends:
            if send.origin is None:
                self._deliver(send.server, Origin(True, server, 0), send.payload)
            elif send.origin.is_server:
                self._deliver(send.origin.principal, Origin(True, server, 0), send.payload)
            else:
                self._client.receive(server, send.payload, time.monotonic())


class RootCaller:
    """A MetadataService together with the root user's credentials for calling it."""

    def __init__(self, core: InProcessClient, n: int) -> None:
        self.service = MetadataService(core, n, CHANCE.getrandbits)
        self.credentials = ROOT_USER


@contextmanager
def in_process(b: int) -> Iterator[InProcessClient]:
    """Yield a client with in-process replicas, whose stores are in a temporary directory."""
    with scratch_directory("qunfs-bench-") as directory, ExitStack() as stack:
        yield InProcessClient(directory, b, stack)


async def measure(
    core: InProcessClient, call: Callable[[int], Awaitable[Any]], count: int, check: Callable[[Any], object]
) -> tuple[float, float]:
    """Return the median microseconds per request at a replica and per operation at the client.

    ``call`` is made ``count`` times, and each result is passed to ``check``.  The first calls are an unmeasured
    warm-up.
    """
    client_ns: list[int] = []
    requests: list[int] = []
    for i in range(count):
        core.spent_ns.clear()
        start = time.perf_counter_ns()
        result = await call(i)
        if i >= WARM_UP * count:
            client_ns.append(time.perf_counter_ns() - start - sum(core.spent_ns))
            requests += core.spent_ns
        check(result)
    return median(requests) / 1000, median(client_ns) / 1000


def _counter(name: str) -> Call:
    return Call(f"counter.{name}", ((COUNTER, COUNTER_TYPE),), pack(None), ROOT_USER, home=COUNTER)


async def run(core: InProcessClient, n: int, count: int, on_progress: Callable[[str], None]) -> None:
    """Measure increment, fetch and the NFS procedures, and give ``on_progress`` a Markdown table row for each."""

    def check_status(result: Result) -> None:
        require_ok(result.status, "a procedure")

    async def report_row(
        name: str, call: Callable[[int], Awaitable[Any]], check: Callable[[Any], object] = check_status
    ) -> None:
        at_replica, at_client = await measure(core, call, count, check)
        on_progress(f"| {name} | {at_replica:.0f} | {at_client:.0f} |")

    await report_row("increment", lambda _: core.update(_counter("increment")), len)
    await report_row("fetch", lambda _: core.query(_counter("fetch")), len)
    caller = RootCaller(core, n)
    places = await make_places(caller)
    for part in parts(caller, places):
        if part.name == "rename":
            for i in range(count):
                await make_target(caller, places, i)
        # READDIRPLUS is skipped because it takes two queries, one of which covers all entries.
        if part.name != "readdirplus":
            await report_row(part.name.upper(), part.call)


def main(argv: Sequence[str]) -> int:
    """Print the table of timings, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m qunfs.bench.workloads.micro.in_process", description=__doc__)
    parser.add_argument("-b", type=int, default=1, metavar="N", help="malevolent replicas to tolerate (default 1)")
    parser.add_argument("--count", type=int, default=2000, metavar="N", help="operations of each kind (default 2000)")
    args = parser.parse_args(argv)
    print(f"b={args.b}, medians of {args.count} operations, us; {'compiled' if native.active() else 'pure Python'}\n")
    print("| | a request at a replica | an operation at the client |\n| --- | --- | --- |")
    with in_process(args.b) as core:
        trio.run(run, core, threshold(args.b).n, args.count, print)
    warn_if_uncompiled()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
