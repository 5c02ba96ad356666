"""Measure the processing time of requests without sockets, waiting or other processes.

One client and all replicas, each replica with an on-disk store, run in a single process.  This excludes the costs of
sockets, of waking CPUs, and of CPU caches that other processes have overwritten.
"""

import time
from contextlib import ExitStack
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final

from qunfs.bench.harness.metered_service import WARM_UP
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.server.store import open_store

CLIENT: Final = 1
EVERYBODY: Final = Rights(True, Squash.NONE, (0, 2**32 - 2), (0, 2**32 - 2))


class InProcessClient:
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

    def update(self, call: Call) -> bytes:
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


def measure(core: InProcessClient, call: Call, count: int) -> tuple[float, float]:
    """Return the median microseconds per request at a replica and per operation at the client.

    The update is made ``count`` times.  The first are an unmeasured warm-up.
    """
    client_ns: list[int] = []
    requests: list[int] = []
    for i in range(count):
        core.spent_ns.clear()
        start = time.perf_counter_ns()
        core.update(call)
        if i >= WARM_UP * count:
            client_ns.append(time.perf_counter_ns() - start - sum(core.spent_ns))
            requests += core.spent_ns
    return median(requests) / 1000, median(client_ns) / 1000
